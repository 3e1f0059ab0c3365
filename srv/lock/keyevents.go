package lock

import (
	"context"
	"errors"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

const (
	// feedIdle is how often a silent feed checks its caller's rights and shows that the leader lives.
	feedIdle = 3 * time.Second
	// feedLag is how long a feed may keep quiet about revisions that have no event for it.
	feedLag = 50 * time.Millisecond
	// pageBatches bounds the history that one call of KeyEvents reads, in units of watchBatch and watchBytes.
	pageBatches = 16
)

// A keyCursor reads the events of a range of keys, with the permission checks of a watch on their directory.
type keyCursor struct {
	watch
	service *Service
	request *dcpb.LockKeyEventsRequest
	present uint64 // the revision when it was opened
	ahead   laterSteps
}

// openKeyCursor also returns a reply without events, which says whether the cursor's revision is compacted away.
func (s *Service) openKeyCursor(
	ctx context.Context, r *dcpb.LockKeyEventsRequest, newWatch bool,
) (*keyCursor, *dcpb.LockKeyEventsReply, error) {
	t, p, err := s.admitToKeySpace(opWatch, r.Header, r.Dir, dc.VerbRead)
	if err != nil {
		return nil, nil, err
	}
	c := &keyCursor{service: s, request: r, watch: watch{
		term: t, hub: s.hub(t.replica.Group()), next: uint64(max(r.From, 0)), path: r.Dir, who: p, dirs: &modes{},
	}}
	out := &dcpb.LockKeyEventsReply{}
	err = t.replica.View(ctx, func(rd storage.Reader) error {
		d, err := c.checkRights(rd)
		if err != nil {
			return err
		}
		st := lock.Totals(rd)
		c.present = st.Revision
		switch {
		case c.next == 0:
			c.next = st.Revision + 1
		case newWatch && c.next < d.KeyFloor:
			out.Oldest = int64(max(d.KeyFloor, st.Compacted+1))
		case c.next > st.Compacted:
		case lock.KeysUnchanged(rd, st, r.Dir, r.Key, r.RangeEnd, c.next):
			c.next = st.Revision + 1
		default:
			out.Oldest = int64(max(d.KeyFloor, st.Compacted+1))
		}
		if newWatch && len(r.RangeEnd) == 0 {
			return c.checkKey(rd, lock.KeyPath(r.Dir, r.Key))
		}
		return nil
	})
	out.Revision, out.Through = int64(c.present), int64(c.next-1)
	return c, out, err
}

// checkRights returns the directory of the key space, if the caller may still list it.
func (c *keyCursor) checkRights(rd storage.Reader) (*command.LockFile, error) {
	if err := c.service.cfg.Auth.Authorize(c.who, dc.VerbRead, policyPath(c.path)); err != nil {
		return nil, err
	}
	return lock.OpenKeySpace(rd, c.who, c.path, dc.MayRead)
}

func (c *keyCursor) checkKey(rd storage.Reader, path string) error {
	if err := c.service.cfg.Auth.Authorize(c.who, dc.VerbRead, policyPath(path)); err != nil {
		return err
	}
	return lock.Require(opWatch, c.who, path, lock.Stat(rd, path), dc.MayRead)
}

// read adds the events of the next revisions up to last to out, and returns their size. grown is nil unless there were
// no revisions, or the next one has to wait for its writer.
func (c *keyCursor) read(out *dcpb.LockKeyEventsReply, last uint64) (bytes int, grown <-chan struct{}, err error) {
	revs, behind, grown := c.hub.since(c.next, watchBatch)
	if behind || len(revs) == 0 && c.next <= c.present { // a hub misses what came in a snapshot
		revs, err = c.stored()
	}
	if err == nil && len(revs) > 0 {
		revs, err = c.wholeValues(revs)
		if err == nil && len(revs) == 0 {
			again := make(chan struct{})
			time.AfterFunc(writerPoll, func() { close(again) })
			return 0, again, nil
		}
	}
	if err == nil {
		revs, err = c.permitted(revs)
	}
	if errors.Is(err, dc.Stale) { // the next attempt finds out whether anything is missing
		return 0, nil, dc.Errorf(dc.Unavailable, opWatch, c.path, "history was compacted while it was read")
	}
	if err != nil || len(revs) == 0 {
		return 0, grown, err
	}
	for _, rev := range revs {
		if rev.Revision > last || bytes >= watchBytes {
			break
		}
		for _, ev := range rev.Events {
			e := lock.KeyEventOf(c.path, rev.Revision, ev)
			if e != nil && command.KeyInRange(e.Kv.Key, c.request.Key, c.request.RangeEnd) &&
				c.service.mayReadKey(c.who, ev.Path) {
				out.Events, bytes = append(out.Events, e), bytes+e.SizeVT()
			}
		}
		c.next = rev.Revision + 1
	}
	if c.next <= revs[len(revs)-1].Revision {
		c.dirs = &modes{} // permitted has moved them past the cursor
	}
	out.Through = int64(c.next - 1)
	return bytes, nil, nil
}

// KeyEvents returns a page of the history of a range of keys, or checks the start of a new watch. The floor of the key
// space counts only for the latter, so that a watch which has begun gets all that history still has.
func (s *Service) KeyEvents(ctx context.Context, r *dcpb.LockKeyEventsRequest) (*dcpb.LockKeyEventsReply, error) {
	c, out, err := s.openKeyCursor(ctx, r, r.Through == 0)
	if err != nil || out.Oldest != 0 {
		return out, err
	}
	last := min(uint64(max(r.Through, 0)), c.present)
	for i, bytes := 0, 0; i < pageBatches && bytes < watchBytes && c.next <= last; i++ {
		n, again, err := c.read(out, last)
		if err != nil {
			return nil, err
		}
		if again != nil {
			select {
			case <-again:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		bytes += n
	}
	return out, nil
}

// KeyFeed sends the events of a range of keys as they are applied, until the term or the caller's rights end. If its
// first reply says that the start is compacted away, that is the only one.
func (s *Service) KeyFeed(r *dcpb.LockKeyEventsRequest, stream dcpb.Lock_KeyFeedServer) error {
	c, first, err := s.openKeyCursor(stream.Context(), r, false)
	if err != nil {
		return err
	}
	if err := stream.Send(first); err != nil || first.Oldest != 0 {
		return err
	}
	idle, lag := time.NewTicker(feedIdle), time.NewTimer(feedLag)
	defer idle.Stop()
	defer lag.Stop()
	told, lagging := first.Through, true
	send := func(out *dcpb.LockKeyEventsReply) error {
		out.Through, told = int64(c.next-1), int64(c.next-1)
		return stream.Send(out)
	}
	ready := make(chan struct{})
	close(ready)
	for {
		out := &dcpb.LockKeyEventsReply{}
		_, grown, err := c.read(out, ^uint64(0))
		switch {
		case err != nil:
		case len(out.Events) > 0:
			err = send(out)
		case out.Through > told && !lagging:
			lagging = true
			lag.Reset(feedLag)
		}
		if err != nil {
			return err
		}
		if grown == nil {
			grown = ready
		}
		select {
		case <-grown:
		case <-lag.C:
			if lagging = false; int64(c.next-1) > told {
				err = send(&dcpb.LockKeyEventsReply{})
			}
		case <-idle.C:
			err = c.term.replica.Local(func(rd storage.Reader) error {
				_, err := c.checkRights(rd)
				return err
			})
			if err == nil {
				err = send(&dcpb.LockKeyEventsReply{})
			}
		case <-c.term.over:
			err = dc.Errorf(dc.NotLeader, opWatch, r.Dir, "this node no longer leads the lock group")
		case <-stream.Context().Done():
			err = stream.Context().Err()
		}
		if err != nil {
			return err
		}
	}
}
