package etcd

import (
	"context"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
)

// A feed is the one stream from the leader that serves all watches of a user on this node. The leader has judged its
// events for that user. The feed never waits for a client: a watch whose stream has a full mailbox is taken out of the
// index, and its stream catches it up from history.
type feed struct {
	identity string
	streams  int // guarded by the watchServer's mu
	stop     context.CancelFunc
	done     chan struct{}
	err      error // set before done is closed

	mu      sync.Mutex
	through int64 // all events up to this revision are in mailboxes, except those of watches that are behind
	index   *watchIndex
	waiting map[*mailbox]int64 // to be woken at a revision
}

// A mailbox has what a feed leaves for one stream. The feed's mu guards it.
type mailbox struct {
	woken      chan struct{}
	deliveries []delivery
	bytes      int
	behind     []*watch // not in the index; their events from next on are missing
}

// A delivery is the events of one revision for one watch.
type delivery struct {
	watch  *watch
	events []*mvccpb.Event
}

// openFeed returns the feed of ctx's principal. If there is none, one begins after the revision.
func (ws *watchServer) openFeed(ctx context.Context, revision int64) *feed {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	id := identity(ctx)
	f := ws.feeds[id]
	if f == nil || chans.Closed(f.done) {
		f = &feed{
			identity: id, done: make(chan struct{}), through: revision, index: newWatchIndex(),
			waiting: map[*mailbox]int64{},
		}
		p, _ := dc.PrincipalOf(ctx)
		ctx, stop := context.WithCancel(dc.WithPrincipal(context.Background(), p))
		ws.feeds[id], f.stop = f, stop
		go func() {
			defer close(f.done)
			f.err = ws.s.cfg.Keys.Follow(ctx, revision, f.deliver)
		}()
	}
	f.streams++
	return f
}

// closeFeed stops a feed with its last stream.
func (ws *watchServer) closeFeed(f *feed) {
	ws.mu.Lock()
	f.streams--
	last := f.streams == 0
	if last && ws.feeds[f.identity] == f {
		delete(ws.feeds, f.identity)
	}
	ws.mu.Unlock()
	if last {
		f.stop()
		<-f.done
	}
}

func (f *feed) deliver(page *dcpb.LockKeyEventsReply) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if page.Oldest != 0 { // each watch finds out whether it has missed anything
		for _, group := range f.index.groups {
			for w := range group {
				f.leaveBehindLocked(w, f.through+1)
			}
		}
	}
	for revision, events := range byRevision(page.Events) {
		for w, events := range f.index.match(events) {
			switch box := w.mailbox; {
			case revision < w.next:
			case box.bytes >= dc.MaxEtcdWatchQueueBytes:
				f.leaveBehindLocked(w, revision)
			default:
				box.deliveries = append(box.deliveries, delivery{w, events})
				for _, e := range events {
					box.bytes += eventBytes(e)
				}
				chans.Wake(box.woken)
			}
		}
	}
	f.through = page.Through
	for box, revision := range f.waiting {
		if revision <= f.through {
			delete(f.waiting, box)
			chans.Wake(box.woken)
		}
	}
}

func (f *feed) leaveBehindLocked(w *watch, next int64) {
	f.index.remove(w)
	w.next = max(w.next, next)
	w.mailbox.behind = append(w.mailbox.behind, w)
	chans.Wake(w.mailbox.woken)
}

// join has the feed deliver to watches after the revision through. It returns those that need earlier events, with the
// first revision of each.
func (f *feed) join(watches []*watch) (missing map[*watch]int64, through int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	missing = map[*watch]int64{}
	for _, w := range watches {
		if f.index.add(w); w.next <= f.through {
			missing[w] = w.next
		}
	}
	return missing, f.through
}

func (f *feed) leave(w *watch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.index.remove(w)
}

// collect empties a mailbox. With its deliveries, the watches that are not behind have all events up to through.
func (f *feed) collect(box *mailbox) (deliveries []delivery, behind []*watch, through int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	deliveries, behind = box.deliveries, box.behind
	box.deliveries, box.behind, box.bytes = nil, nil, 0
	return deliveries, behind, f.through
}

// wakeAt wakes a stream when the feed has reached a revision. It replaces an earlier request, and 0 withdraws it.
func (f *feed) wakeAt(box *mailbox, revision int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.waiting[box] = revision; revision <= f.through {
		delete(f.waiting, box)
		chans.Wake(box.woken)
	}
}

func (f *feed) revision() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.through
}
