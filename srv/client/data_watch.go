package client

import (
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// watchTimeout is how long a group that does not answer holds up the changes of the others.
const watchTimeout = 6 * time.Second

// A treeWatch merges the changes of all data groups (docs/design/watch.md#order). Only its requests run concurrently.
type treeWatch struct {
	d     *Data
	dir   file.Ino
	plain bool

	ctx      context.Context // of the requests; it ends with the watch
	stop     context.CancelFunc
	requests sync.WaitGroup
	answers  chan watchAnswer

	feeds   []*changeFeed // by the number of the group
	step    uint64        // orders the starts and ends of requests
	started bool
	unsure  bool // the removal of the directory may be among dropped changes
	removed bool
}

// A changeFeed is a watch's position in one group. It has either a queue or a request.
type changeFeed struct {
	group     *dataGroup
	log, next uint64
	queue     []file.Change
	filled    uint64 // the step at which queue arrived
	emptyAt   uint64 // the step at which the last request began that found nothing
	silent    bool   // its last request has timed out

	asked   uint64 // the step at which its request began, or 0
	waiting bool   // that request waits for changes
	cancel  context.CancelFunc
}

type watchAnswer struct {
	feed  *changeFeed
	asked uint64
	reply *dcpb.DataChangesReply
	err   error
}

// Watch follows the changes below dir that the principal of ctx may see. Every change that begins after it has returned
// is reported, or covered by a later file.ChangeDropped. With plain, modes hold for user 0 too.
func (d *Data) Watch(ctx context.Context, dir file.Ino, plain bool) (file.Watch, error) {
	w, err := d.newWatch(ctx, dir, plain)
	if err != nil {
		return nil, err
	}
	w.addFeeds(d.places.count())
	for slices.ContainsFunc(w.feeds, func(f *changeFeed) bool { return f.log == 0 && !f.silent }) {
		if err := w.exchange(ctx); err != nil {
			w.Close()
			return nil, err
		}
	}
	w.started = true
	return w, nil
}

// ResumeWatch continues a watch that was closed at a position.
func (d *Data) ResumeWatch(ctx context.Context, dir file.Ino, plain bool, at file.WatchPosition) (file.Watch, error) {
	w, err := d.newWatch(ctx, dir, plain)
	if err != nil {
		return nil, err
	}
	w.addFeeds(len(at.Groups))
	w.started, w.unsure, w.step = true, at.Unsure, 1
	for i, f := range w.feeds {
		g := at.Groups[i]
		f.log, f.next, f.silent, f.filled = g.Log, g.Next, g.Silent, w.step
		for _, q := range g.Queue {
			q.Change.Path, q.Change.From = string(q.Path), string(q.From)
			f.queue = append(f.queue, q.Change)
		}
	}
	return w, nil
}

// Position implements file.ResumableWatch.
func (w *treeWatch) Position() file.WatchPosition {
	at := file.WatchPosition{Unsure: w.unsure}
	for _, f := range w.feeds {
		g := file.GroupPosition{Log: f.log, Next: f.next, Silent: f.silent}
		for _, c := range f.queue {
			q := file.QueuedChange{Change: c, Path: []byte(c.Path), From: []byte(c.From)}
			q.Change.Path, q.Change.From = "", ""
			g.Queue = append(g.Queue, q)
		}
		at.Groups = append(at.Groups, g)
	}
	return at
}

func (d *Data) newWatch(ctx context.Context, dir file.Ino, plain bool) (*treeWatch, error) {
	if err := d.c.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	who, ok := dc.PrincipalOf(ctx)
	if !ok {
		return nil, dc.Errorf(dc.Denied, "watch", "", "the call has no principal")
	}
	w := &treeWatch{d: d, dir: dir, plain: plain, answers: make(chan watchAnswer)}
	w.ctx, w.stop = context.WithCancel(dc.WithPrincipal(context.Background(), who))
	return w, nil
}

func (w *treeWatch) Close() {
	w.stop()
	w.requests.Wait()
}

func (w *treeWatch) Next(ctx context.Context) ([]file.Change, error) {
	for !w.removed {
		if changes := w.merge(); len(changes) > 0 {
			return changes, nil
		}
		if err := w.exchange(ctx); err != nil {
			return nil, err
		}
	}
	return nil, io.EOF
}

func (w *treeWatch) addFeeds(groups int) {
	for len(w.feeds) < min(groups, file.MaxGroups) {
		w.feeds = append(w.feeds, &changeFeed{group: &w.d.groups[len(w.feeds)]})
	}
}

// oldest returns the feed with the earliest queued change, or nil.
func (w *treeWatch) oldest() (oldest *changeFeed) {
	for _, f := range w.feeds {
		if len(f.queue) > 0 && (oldest == nil || f.queue[0].Time < oldest.queue[0].Time) {
			oldest = f
		}
	}
	return oldest
}

// awaits tells whether other may yet bring a change that came before those in the queue of f.
func (f *changeFeed) awaits(other *changeFeed) bool {
	return len(other.queue) == 0 && other.emptyAt < f.filled && !other.silent
}

// merge takes the queued changes that nothing can come before.
func (w *treeWatch) merge() (changes []file.Change) {
	for f := w.oldest(); f != nil && !w.removed && !slices.ContainsFunc(w.feeds, f.awaits); f = w.oldest() {
		c := f.queue[0]
		changes, f.queue = append(changes, c), f.queue[1:]
		w.removed = c.Op == file.ChangeRemove && c.Path == "."
		w.unsure = w.unsure || c.Op == file.ChangeDropped
	}
	return changes
}

// exchange sees to it that each feed without a queue has a request, and takes one answer.
func (w *treeWatch) exchange(ctx context.Context) error {
	oldest := w.oldest()
	for _, f := range w.feeds {
		hurry := oldest != nil && oldest.awaits(f)
		if len(f.queue) == 0 && (f.asked == 0 || hurry && f.waiting) {
			w.ask(f, !hurry && f.log != 0)
		}
	}
	select {
	case <-ctx.Done():
		return dc.Wrap(ctx.Err(), "watch", "")
	case a := <-w.answers:
		if a.asked != a.feed.asked { // it was replaced
			return nil
		}
		return w.take(ctx, a)
	}
}

func (w *treeWatch) ask(f *changeFeed, wait bool) {
	if f.asked != 0 {
		f.cancel()
	}
	ctx, cancel := context.WithTimeout(w.ctx, watchTimeout)
	w.step++
	f.asked, f.waiting, f.cancel = w.step, wait, cancel
	a, log, next := watchAnswer{feed: f, asked: f.asked}, f.log, f.next
	w.requests.Go(func() {
		defer cancel()
		a.err = f.group.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
			a.reply, err = s.Changes(ctx, &dcpb.DataChangesRequest{
				Header: h, Ino: uint64(w.dir), Log: log, Next: next, Wait: wait, Plain: w.plain,
			})
			return err
		})
		if a.err != nil && ctx.Err() != nil {
			a.err = dc.Unavailable
		} else if a.err != nil && retriable(a.err) {
			retry.Sleep(ctx, retry.Around(maxBackoff)) // the next request follows at once
		}
		select {
		case w.answers <- a:
		case <-w.ctx.Done():
		}
	})
}

func (w *treeWatch) take(ctx context.Context, a watchAnswer) error {
	f := a.feed
	w.step++
	f.asked, f.filled = 0, w.step
	switch {
	case a.err == nil:
	case dc.KindOf(a.err) == dc.Stale && w.started: // from the guard
		f.lostDirectory()
		return nil
	case !retriable(a.err):
		return a.err
	default:
		if !f.silent {
			f.dropped("does not answer")
		}
		f.silent, f.log = true, 0 // its changes would be out of order by now
		return nil
	}
	if f.log == 0 && (w.started || f.silent) {
		f.dropped("is followed from now on")
	}
	f.log, f.next, f.silent = a.reply.Log, a.reply.Next, false
	for _, c := range a.reply.Changes {
		f.queue = append(f.queue, file.Change{
			Op: file.ChangeOp(c.Op), Time: c.Time, Path: string(c.Path), From: string(c.From), Type: c.Type,
			Moved: c.Moved, Reason: c.Reason,
		})
	}
	w.addFeeds(int(a.reply.Groups))
	if len(f.queue) == 0 {
		f.emptyAt = a.asked
		w.checkDirectory(ctx, f)
	}
	return nil
}

// checkDirectory ends the watch if its directory was removed unseen. It asks when the directory's group has been quiet.
func (w *treeWatch) checkDirectory(ctx context.Context, f *changeFeed) {
	if !w.unsure || !f.waiting || f.group.number != w.d.GroupOfInode(w.dir) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	switch a, err := w.d.Stat(ctx, w.dir, 0); {
	case dc.KindOf(err) == dc.Stale || err == nil && a.Nlink == 0:
		f.lostDirectory()
	case err == nil:
		w.unsure = false
	}
}

func (f *changeFeed) dropped(why string) {
	reason := "the group " + f.group.name + " " + why
	f.queue = append(f.queue, file.Change{Op: file.ChangeDropped, Time: time.Now().UnixNano(), Reason: reason})
}

func (f *changeFeed) lostDirectory() {
	f.dropped("no longer finds the directory")
	f.queue = append(f.queue, file.Change{Op: file.ChangeRemove, Time: f.queue[0].Time, Path: ".", Type: file.Dir})
}
