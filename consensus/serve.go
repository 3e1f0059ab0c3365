package consensus

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"missingos/consensus/transport"
	"missingos/srv/dc"
)

// What a replica that pulls is sent is one state, held while later entries are applied. A hold lasts while its transfer
// advances, and lingers after it. Until then this replica takes no snapshot of its own (see awaitsTransfer), so the
// receiver does not need another snapshot when it is done with this one.
const (
	maxHolds = 8 // of one group; more than it has members
	// A hold lingers for its age divided by this, if that is longer, so that a long transfer outlasts a reboot.
	lingerDivisor = 4
	// bufferedBytes can be sent to a receiver that stores nothing.
	bufferedBytes = 32 * dc.MiB
)

var errHoldOver = errors.New("the transfer of the state has made no progress for too long")

// A hold is a state that is sent, or was just now.
type hold struct {
	state  HeldState
	ctx    context.Context // ends before the state is released
	cancel context.CancelCauseFunc
	began  time.Time
	end    time.Time // of its life, unless the transfer advances
	users  int
	left   time.Time // when the last user left

	after         []byte // the key after which the last pull resumed
	unprovenBytes int    // must be sent before the transfer counts as advancing again
}

// holds are those of one group.
type holds struct {
	life, linger time.Duration

	mu     sync.Mutex
	all    []*hold
	over   dc.Index  // the latest state whose life has ended: it is not held again
	asked  time.Time // when a replica that pulls last asked for a state to be held, even one that is not here
	closed bool
}

// take holds a state of m, see StateMachine.Hold; the caller must give it back. With too many the longest unused one goes.
func (s *holds) take(m StateMachine, at, atLeast dc.Index) (*hold, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, dc.Errorf(dc.Unavailable, "hold", "", "the replica is closed")
	}
	for _, h := range s.all {
		if at != 0 && h.state.Index() == at {
			h.users++
			return h, nil
		}
	}
	if at != 0 && at <= s.over {
		return nil, dc.Errorf(dc.Stale, "hold", "", "%w", errHoldOver)
	}
	if len(s.all) >= maxHolds {
		var oldest *hold
		for _, h := range s.all {
			if h.users == 0 && (oldest == nil || h.left.Before(oldest.left)) {
				oldest = h
			}
		}
		if oldest == nil {
			return nil, dc.Errorf(dc.Busy, "hold", "", "%d snapshots of the group are being sent", len(s.all))
		}
		s.dropLocked(oldest)
	}
	state, err := m.Hold(at, atLeast)
	if err != nil {
		return nil, err
	}
	h := &hold{state: state, began: time.Now(), end: time.Now().Add(s.life), users: 1}
	h.ctx, h.cancel = context.WithCancelCause(context.Background())
	s.all = append(s.all, h)
	return h, nil
}

// resume notes where a pull begins. If the last one began there too, the receiver has stored nothing since.
func (s *holds) resume(h *hold, after []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h.unprovenBytes = 0
	if len(after) > 0 && bytes.Equal(after, h.after) {
		h.unprovenBytes = bufferedBytes
	}
	h.after = bytes.Clone(after)
}

// renew extends the life of h, unless its receiver is only repeating a pull.
func (s *holds) renew(h *hold, sentBytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.unprovenBytes = max(h.unprovenBytes-sentBytes, 0); h.unprovenBytes == 0 {
		h.end = time.Now().Add(s.life)
	}
}

func (s *holds) noteAsked() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.asked = time.Now()
}

func (s *holds) give(h *hold) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.users--; h.users == 0 {
		h.left = time.Now()
	}
}

func (s *holds) dropLocked(h *hold) {
	h.cancel(nil)
	h.state.Release()
	s.all = slices.DeleteFunc(s.all, func(o *hold) bool { return o == h })
}

// sweep releases what is over and tells whether a transfer still needs the log.
func (s *holds) sweep(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range slices.Clone(s.all) {
		over := now.After(h.end)
		if over {
			h.cancel(errHoldOver)
			s.over = max(s.over, h.state.Index())
		}
		if over || h.users == 0 && now.Sub(h.left) > max(s.linger, h.left.Sub(h.began)/lingerDivisor) {
			s.dropLocked(h)
		}
	}
	return len(s.all) > 0 || now.Sub(s.asked) <= s.linger
}

// dropUnused releases the states that are not being sent. A full node needs the space of their deleted rows.
func (s *holds) dropUnused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range slices.Clone(s.all) {
		if h.users == 0 {
			s.dropLocked(h)
		}
	}
}

func (s *holds) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.all)
}

// close releases everything. Streams that still run find their state gone.
func (s *holds) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for _, h := range slices.Clone(s.all) {
		s.dropLocked(h)
	}
}

// serve streams this replica's state to a replica that pulls it.
func (g *Group) serve(ctx context.Context, p *transport.PullRequest, out transport.Sink) error {
	at, atLeast := dc.Index(p.At), dc.Index(p.AtLeast)
	reached := g.fsm.index()
	if why := g.Rebuilding(); why != "" {
		return dc.Errorf(dc.Unavailable, "serve snapshot", g.cfg.ID.String(), "the replica is wrong itself: %s", why)
	}
	if at != 0 && at < atLeast && (reached < p.AtLeast || g.cfg.Machine.Applied() != at) {
		// Were it still the state, only no-ops would be between the two.
		return dc.Errorf(dc.Stale, "serve snapshot", g.cfg.ID.String(), "the state after entry %d is older than %d", at, atLeast)
	}
	if reached < p.AtLeast {
		return dc.Errorf(dc.Unavailable, "serve snapshot", g.cfg.ID.String(), "only %d entries are applied, and %d are needed", reached, atLeast)
	}
	h, err := g.holds.take(g.cfg.Machine, at, atLeast)
	if err != nil {
		return err
	}
	defer g.holds.give(h)
	g.holds.resume(h, p.After)
	g.measure()
	call := ctx
	ctx, cancel := context.WithCancel(h.ctx)
	defer cancel()
	defer context.AfterFunc(call, cancel)()
	defer context.AfterFunc(g.ctx, cancel)()
	if err := out.Begin(uint64(h.state.Index())); err != nil {
		return err
	}
	w := slowWriter{ctx, &g.host.sending, renewingWriter{&g.holds, h, out}}
	err = h.state.WriteSnapshot(ctx, Pull{Format: p.Format, At: at, After: p.After}, w)
	if err != nil && context.Cause(ctx) != nil {
		err = dc.Errorf(dc.Unavailable, "serve snapshot", g.cfg.ID.String(), "%w", context.Cause(ctx))
	}
	return err
}

// renewingWriter keeps a hold alive while bytes pass. It passes nothing that was read after the state was released.
type renewingWriter struct {
	holds *holds
	hold  *hold
	out   transport.Sink
}

func (w renewingWriter) Write(b []byte) (int, error) {
	if err := context.Cause(w.hold.ctx); err != nil {
		return 0, err
	}
	w.holds.renew(w.hold, len(b))
	return w.out.Write(b)
}

// keep holds the state after an entry, for a replica that pulls it elsewhere and may come here for the rest.
func (g *Group) keep(ctx context.Context, at dc.Index) error {
	if err := g.fsm.wait(ctx, uint64(at)); err != nil {
		return err
	}
	g.measure()
	g.holds.noteAsked() // after a restart the state is gone, but the log is still of use
	h, err := g.holds.take(g.cfg.Machine, at, 0)
	if err == nil {
		g.holds.renew(h, 0) // a receiver stops asking when it has stalled
		g.holds.give(h)
	}
	return err
}
