package etcd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/internal/admit"
)

const (
	noWatch       = -1     // the id in a response that is about no watch, or about all
	noEnd         = "\x00" // the end of a range that has none
	fragmentBytes = dc.MaxKeySpaceValueBytes
	notifyEvery   = 5 * time.Second // of progress_notify
)

// watchServer is etcd's service Watch.
type watchServer struct {
	etcdserverpb.UnimplementedWatchServer
	*supervisor
	watches *admit.Pool

	mu    sync.Mutex
	feeds map[string]*feed // by the identity of their principal
}

type watch struct {
	id                                int64
	key, end                          []byte
	start                             int64 // its first revision
	prevKV, noPut, noDelete, fragment bool
	notify                            bool
	mailbox                           *mailbox

	next int64 // the feed delivers nothing earlier; guarded by its mu

	// These belong to the stream's goroutine.
	ended  bool
	active bool // it has had events since the last tick of progress_notify
}

// A watcher is the other end of a watchStream: a client, or a call that waits for keys.
type watcher interface {
	Recv() (*etcdserverpb.WatchRequest, error)
	Send(*etcdserverpb.WatchResponse) error
}

// A watchStream is one call of Watch. A single goroutine handles its requests and sends all its responses.
type watchStream struct {
	*watchServer
	out     watcher
	box     mailbox
	slots   admit.Share // one for each watch
	feed    *feed       // from the first watch on
	byID    map[int64]*watch
	nextID  int64
	ticker  *time.Ticker // from the first watch with progress_notify on
	tickDue bool
	// progressAt has, for each unanswered progress request, the revision that its answer must reach.
	progressAt []int64
}

func (ws *watchServer) Watch(out etcdserverpb.Watch_WatchServer) error {
	return ws.run(out.Context(), func(ctx context.Context) error { return ws.serveWatcher(ctx, out) })
}

func (ws *watchServer) serveWatcher(ctx context.Context, out watcher) error {
	who, _ := dc.PrincipalOf(ctx)
	st := &watchStream{watchServer: ws, out: out, slots: ws.watches.ShareOf(who.UID), byID: map[int64]*watch{}}
	st.box.woken = make(chan struct{}, 1)
	defer st.close()
	return st.serve(ctx)
}

func (st *watchStream) serve(ctx context.Context) (err error) {
	in := receive(ctx, 0, st.out.Recv)
	for requests := in.messages; err == nil; {
		var failed <-chan struct{}
		if st.feed != nil {
			failed = st.feed.done
		}
		var tick <-chan time.Time
		if st.ticker != nil {
			tick = st.ticker.C
		}
		select {
		case r, ok := <-requests:
			if ok {
				err = st.handle(ctx, r)
			} else if requests = nil; !errors.Is(in.err, io.EOF) { // watches outlast the requests
				err = in.err
			}
		case <-st.box.woken:
			err = st.flush(ctx)
		case <-tick:
			st.tickDue = true
			err = st.flush(ctx)
		case <-failed:
			err = toStatus(st.feed.err)
		case <-ctx.Done():
			err = toStatus(ctx.Err())
		}
	}
	return err
}

func (st *watchStream) close() {
	for _, w := range st.byID {
		st.end(w)
	}
	if st.ticker != nil {
		st.ticker.Stop()
	}
	if st.feed != nil {
		st.feed.wakeAt(&st.box, 0)
		st.closeFeed(st.feed)
	}
}

func (st *watchStream) end(w *watch) {
	w.ended = true
	st.feed.leave(w)
	delete(st.byID, w.id)
	st.slots.Release(1)
}

func (st *watchStream) handle(ctx context.Context, r *etcdserverpb.WatchRequest) error {
	switch {
	case r.GetCreateRequest() != nil:
		return st.create(ctx, r.GetCreateRequest())
	case r.GetCancelRequest() != nil:
		return st.cancel(r.GetCancelRequest().WatchId)
	case r.GetProgressRequest() != nil:
		return st.requestProgress(ctx)
	}
	return nil
}

// refusal returns why a watch cannot be created, in etcd's words where it has any.
func (st *watchStream) refusal(r *etcdserverpb.WatchCreateRequest, key []byte) string {
	switch {
	case r.StartRevision < 0:
		return rpctypes.ErrCompacted.Error()
	case len(r.RangeEnd) > 0 && string(r.RangeEnd) != noEnd && bytes.Compare(key, r.RangeEnd) >= 0:
		return "mvcc: watcher range is empty"
	case r.WatchId != 0 && st.byID[r.WatchId] != nil:
		return "mvcc: duplicate watch ID provided on the WatchStream"
	case r.WatchId == noWatch:
		return "the watch ID -1 is reserved"
	case max(len(key), len(r.RangeEnd)-1) > dc.MaxKeySpaceKeyBytes:
		return fmt.Sprintf("the key exceeds the limit of %d bytes (MaxKeySpaceKeyBytes)", dc.MaxKeySpaceKeyBytes)
	}
	return ""
}

func (st *watchStream) refuse(revision int64, reason string) error {
	return st.out.Send(&etcdserverpb.WatchResponse{
		Header: st.s.header(revision), WatchId: noWatch, Created: true, Canceled: true, CancelReason: reason,
	})
}

func (st *watchStream) create(ctx context.Context, r *etcdserverpb.WatchCreateRequest) error {
	key := r.Key
	if len(key) == 0 {
		key = []byte{0} // the least key
	}
	if reason := st.refusal(r, key); reason != "" {
		present, _ := st.s.cfg.Keys.Status(ctx) // only for the header
		return st.refuse(present.GetRevision(), reason)
	}
	checked, err := persist(ctx, func() (*dcpb.LockKeyEventsReply, error) {
		return st.s.cfg.Keys.CheckWatch(ctx, key, r.RangeEnd, r.StartRevision)
	})
	if errors.Is(err, dc.Denied) {
		return st.refuse(0, rpctypes.ErrGRPCPermissionDenied.Error())
	} else if err != nil {
		return toStatus(err)
	}
	if !st.slots.TryAcquire(1) {
		return st.refuse(checked.Revision, "this node or this user has too many watches (MaxEtcdWatches)")
	}
	w := &watch{
		id: st.newID(r.WatchId), key: key, end: r.RangeEnd, start: checked.Through + 1, next: checked.Through + 1,
		prevKV: r.PrevKv, fragment: r.Fragment, notify: r.ProgressNotify, mailbox: &st.box,
		noPut:    slices.Contains(r.Filters, etcdserverpb.WatchCreateRequest_NOPUT),
		noDelete: slices.Contains(r.Filters, etcdserverpb.WatchCreateRequest_NODELETE),
	}
	if st.feed == nil {
		st.feed = st.openFeed(ctx, checked.Revision)
	}
	if w.notify && st.ticker == nil {
		st.ticker = time.NewTicker(notifyEvery)
	}
	st.byID[w.id] = w
	err = st.out.Send(&etcdserverpb.WatchResponse{Header: st.s.header(checked.Revision), WatchId: w.id, Created: true})
	switch {
	case err != nil:
		return err
	case checked.Oldest != 0:
		return st.compacted(w, checked)
	}
	return st.catchUp(ctx, []*watch{w})
}

// newID returns the given id or, for 0, the next that is free.
func (st *watchStream) newID(given int64) int64 {
	if given != 0 {
		return given
	}
	for st.byID[st.nextID] != nil {
		st.nextID++
	}
	st.nextID++
	return st.nextID - 1
}

// cancel does not answer for an unknown id, as in etcd.
func (st *watchStream) cancel(id int64) error {
	w := st.byID[id]
	if w == nil {
		return nil
	}
	st.end(w)
	header := st.s.header(st.feed.revision())
	return st.out.Send(&etcdserverpb.WatchResponse{Header: header, WatchId: id, Canceled: true})
}

func (st *watchStream) compacted(w *watch, page *dcpb.LockKeyEventsReply) error {
	st.end(w)
	return st.out.Send(&etcdserverpb.WatchResponse{
		Header: st.s.header(page.Revision), WatchId: w.id, Canceled: true, CompactRevision: page.Oldest,
	})
}

// persist repeats a call to the leader until there is one.
func persist[Reply any](ctx context.Context, call func() (*Reply, error)) (*Reply, error) {
	const pause = 100 * time.Millisecond // the call has its own backoff
	for {
		page, err := call()
		if !errors.Is(err, dc.Unavailable) && !errors.Is(err, dc.NotLeader) || !retry.Sleep(ctx, pause) {
			return page, err
		}
	}
}
