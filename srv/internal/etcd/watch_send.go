package etcd

import (
	"context"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
)

// maxProgressRequests bounds the unanswered progress requests of a stream. Further ones share the last answer.
const maxProgressRequests = 64

// flush sends what is in the mailbox, then what the watches that are behind have missed, and only then any progress.
func (st *watchStream) flush(ctx context.Context) error {
	deliveries, behind, through := st.feed.collect(&st.box)
	for _, d := range deliveries {
		if err := st.send(d.watch, d.events); err != nil {
			return err
		}
	}
	if len(behind) == 0 {
		return st.sendProgress(through)
	}
	chans.Wake(st.box.woken) // for the progress: catching up goes beyond through
	return st.catchUp(ctx, slices.DeleteFunc(behind, func(w *watch) bool { return w.ended }))
}

// send sends the events of one revision.
func (st *watchStream) send(w *watch, events []*mvccpb.Event) error {
	w.active = true
	header := st.s.header(events[0].Kv.ModRevision)
	for len(events) > 0 && !w.ended {
		n := len(events)
		if w.fragment {
			n = fragmentLength(events)
		}
		res := &etcdserverpb.WatchResponse{Header: header, WatchId: w.id, Events: events[:n], Fragment: n < len(events)}
		if err := st.out.Send(res); err != nil {
			return err
		}
		events = events[n:]
	}
	return nil
}

// fragmentLength returns how many events fit a fragment, at least one.
func fragmentLength(events []*mvccpb.Event) int {
	bytes := 0
	for i, e := range events {
		if bytes += eventBytes(e); bytes > fragmentBytes && i > 0 {
			return i
		}
	}
	return len(events)
}

// catchUp joins watches to the feed, and sends them what lies before that from history. What the feed delivers
// meanwhile waits in the mailbox.
func (st *watchStream) catchUp(ctx context.Context, watches []*watch) error {
	missing, through := st.feed.join(watches)
	return st.replay(ctx, missing, through)
}

// replay reads history once for all watches in missing, which has the first revision of each.
func (st *watchStream) replay(ctx context.Context, missing map[*watch]int64, through int64) error {
	if len(missing) == 0 {
		return nil
	}
	index, key, end := newWatchIndex(), []byte{0}, []byte(noEnd)
	for w := range missing {
		if index.add(w); len(missing) == 1 {
			key, end = w.key, w.end
		}
	}
	for from := slices.Min(slices.Collect(maps.Values(missing))); from <= through; {
		page, err := persist(ctx, func() (*dcpb.LockKeyEventsReply, error) {
			return st.s.cfg.Keys.Events(ctx, key, end, from, through)
		})
		if err != nil {
			return toStatus(err)
		}
		if page.Oldest != 0 {
			return st.replayCompacted(ctx, missing, from, through, page)
		}
		for revision, events := range byRevision(page.Events) {
			for w, events := range index.match(events) {
				if revision < missing[w] {
					continue
				}
				if err := st.send(w, events); err != nil {
					return err
				}
			}
		}
		from = page.Through + 1
	}
	return nil
}

// replayCompacted goes on after history was found to lack the revision from. Each watch that needs what is gone asks
// alone, since the leader may know that its keys have not changed.
func (st *watchStream) replayCompacted(
	ctx context.Context, missing map[*watch]int64, from, through int64, page *dcpb.LockKeyEventsReply,
) error {
	rest := map[*watch]int64{}
	for w, first := range missing {
		switch first = max(first, from); {
		case len(missing) == 1:
			return st.compacted(w, page)
		case first >= page.Oldest:
			rest[w] = first
		default:
			if err := st.replay(ctx, map[*watch]int64{w: first}, through); err != nil {
				return err
			}
		}
	}
	return st.replay(ctx, rest, through)
}

// requestProgress has the stream answer once it has sent all events up to the present revision.
func (st *watchStream) requestProgress(ctx context.Context) error {
	if len(st.byID) == 0 {
		return nil
	}
	present, err := persist(ctx, func() (*dcpb.LockKeyEventsReply, error) {
		return st.s.cfg.Keys.CheckWatch(ctx, nil, []byte(noEnd), 0)
	})
	if err != nil {
		return toStatus(err)
	}
	st.progressAt = append(st.progressAt[:min(len(st.progressAt), maxProgressRequests-1)], present.Revision)
	return st.flush(ctx)
}

// sendProgress is called when every watch has been sent its events up to through. A client resumes after the revision
// of a progress response, so a watch that starts later gets none, as in etcd.
func (st *watchStream) sendProgress(through int64) error {
	progress := func(id int64) error {
		return st.out.Send(&etcdserverpb.WatchResponse{Header: st.s.header(through), WatchId: id})
	}
	if st.tickDue {
		st.tickDue = false
		for _, w := range st.byID {
			if w.notify && !w.active && w.start <= through+1 {
				if err := progress(w.id); err != nil {
					return err
				}
			}
			w.active = false
		}
	}
	if len(st.progressAt) == 0 {
		return nil
	}
	least := through
	for _, w := range st.byID {
		least = max(least, w.start-1)
	}
	for len(st.progressAt) > 0 {
		if at := max(st.progressAt[0], least); at > through {
			st.feed.wakeAt(&st.box, at)
			break
		}
		st.progressAt = st.progressAt[1:]
		if err := progress(noWatch); err != nil {
			return err
		}
	}
	return nil
}
