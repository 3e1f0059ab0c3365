package data

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	maxUnsent    = 1 << 20 // rows that wait to be sent again; with more the move is called off
	manyUnsent   = 512     // with more they are sent before the copy goes on
	fewUnsent    = 256     // with so few left the slot is frozen
	catchUps     = 16      // or after so many rounds
	frozenAtMost = 6 * time.Second
	fencesAtOnce = 256
)

// A move is a request to [Service.tendMoves].
type move struct {
	slot, to uint32
	off      <-chan struct{} // the caller has gone
	done     chan error
}

// Move has a slot leave for another group (docs/design/files.md#moving-slots), when the group is done with the one before.
func (s *Service) Move(ctx context.Context, q *dcpb.DataMoveRequest) (*dcpb.DataMoveReply, error) {
	const op = "data move"
	r, err := s.admitDaemon(op, q.Header)
	if err != nil {
		return nil, err
	}
	t := s.leaders.Of(r.Group())
	if t == nil {
		return nil, dc.Errorf(dc.Unavailable, op, "", "this node no longer leads the group")
	}
	m := move{slot: q.Slot, to: q.To, off: ctx.Done(), done: make(chan error, 1)}
	select {
	case t.moves <- m:
		return &dcpb.DataMoveReply{}, <-m.done
	case <-t.over:
		return nil, dc.Errorf(dc.Unavailable, op, "", "this node no longer leads the group")
	case <-ctx.Done():
		return nil, dc.Errorf(dc.Unavailable, op, "", "the group is still moving another slot: %w", ctx.Err())
	}
}

// tendMoves moves slots, one at a time, for as long as this node leads. Before each it brings to an end what is left of the last, whoever began that.
func (s *Service) tendMoves(ctx context.Context, r replica.Replica, t *term) {
	for ctx.Err() == nil {
		err := s.endMove(ctx, r)
		s.report(ctx, r, "finish a move to another group", err)
		if err != nil {
			retry.Sleep(ctx, tendEvery)
			continue
		}
		select {
		case <-ctx.Done():
		case m := <-t.moves:
			err := s.move(ctx, r, t, m)
			if err != nil && (ctx.Err() != nil || errors.Is(err, dc.Busy) || errors.Is(err, dc.NotLeader)) {
				err = dc.Errorf(dc.Unavailable, "", "", "%v", err) // worth another attempt
			}
			m.done <- err
		}
	}
}

// move copies a slot while it is used, freezes it, sends the rest and lets it go.
func (s *Service) move(ctx context.Context, r replica.Replica, t *term, m move) error {
	var share data.Share
	if err := r.View(ctx, func(rd storage.Reader) error { share = data.LoadShare(rd); return nil }); err != nil {
		return err
	}
	if share.GetNumber() == m.to && share.Knows(m.slot) {
		if !share.Has(uint16(m.slot)) { // the caller has not heard that the slot has left
			return data.NotFree(file.FirstIno(uint16(m.slot)))
		}
		return nil
	}
	v := &mover{s: s, r: r, unsent: &t.unsent, off: m.off, from: share.GetNumber(), leave: &command.DataLeave{Slot: m.slot, To: m.to}}
	t.unsent.gather(true)
	defer t.unsent.gather(false)
	res, err := v.step(ctx, command.DataLeave_STEP_BEGIN)
	if err != nil {
		return err
	}
	v.leave.Epoch = res.Epoch
	// The slot may have been split until BEGIN.
	err = r.View(ctx, func(rd storage.Reader) error { v.splits = data.LoadShare(rd).Splits; return nil })
	if err != nil {
		return err
	}
	if err := s.recallAll(ctx, r); err != nil { // nothing of the slot is delegated from now on
		return err
	}
	if err := v.copy(ctx); err != nil {
		return err
	}
	began := time.Now()
	if err := v.handOver(ctx); err != nil {
		return err
	}
	_, err = v.arrive(ctx, &command.DataArrive{Step: command.DataArrive_STEP_TAKE})
	s.cfg.Log.Info("a slot has moved", "group", r.Group(), "slot", m.slot, "to", m.to, "rows", v.rows, "frozen", time.Since(began))
	return err
}

// endMove calls off a move that has not been decided, tells the other group the outcome, and has the rows deleted that do not count.
func (s *Service) endMove(ctx context.Context, r replica.Replica) error {
	var share data.Share
	if err := r.View(ctx, func(rd storage.Reader) error { share = data.LoadShare(rd); return nil }); err != nil || share.GetLeaving() == nil {
		return err
	}
	v := &mover{s: s, r: r, from: share.Number, leave: share.Leaving}
	outcome := command.DataArrive_STEP_DROP
	switch share.Leaving.Step {
	case command.DataLeave_STEP_RELEASE:
		outcome = command.DataArrive_STEP_TAKE
	case command.DataLeave_STEP_BEGIN, command.DataLeave_STEP_FREEZE:
		if _, err := v.step(ctx, command.DataLeave_STEP_CANCEL); err != nil {
			return err
		}
	}
	err := repeat(func() (*command.DataResult, error) { return v.arrive(ctx, &command.DataArrive{Step: outcome}) })
	if err != nil {
		return err
	}
	return repeat(func() (*command.DataResult, error) { return v.step(ctx, command.DataLeave_STEP_END) })
}

// repeat takes a step for as long as its result asks for more.
func repeat(step func() (*command.DataResult, error)) error {
	for {
		if res, err := step(); err != nil || !res.More {
			return err
		}
	}
}

// A mover is one attempt to move a slot. Any error ends it: rows that were sent and not answered could overtake later ones.
type mover struct {
	s      *Service
	r      replica.Replica
	unsent *unsent
	off    <-chan struct{}
	from   uint32
	leave  *command.DataLeave
	splits file.Splits
	rows   int
}

func (v *mover) step(ctx context.Context, step command.DataLeave_Step) (*command.DataResult, error) {
	l := &command.DataLeave{Step: step, Slot: v.leave.Slot, To: v.leave.To, Epoch: v.leave.Epoch}
	return propose(ctx, v.r, v.r.NewID(), &command.DataCommand{Version: data.SpreadVersion, Op: &command.DataCommand_Leave{Leave: l}})
}

func (v *mover) arrive(ctx context.Context, a *command.DataArrive) (*command.DataResult, error) {
	select {
	case <-v.off:
		return nil, dc.Errorf(dc.Interrupted, "data move", "", "the move was cancelled: nobody is waiting for it")
	default:
	}
	a.Slot, a.From, a.Epoch = v.leave.Slot, v.from, v.leave.Epoch
	return v.s.ask(ctx, int(v.leave.To), &command.DataCommand{Op: &command.DataCommand_Arrive{Arrive: a}})
}

// copy sends all rows, and then those that were written meanwhile until they are few.
func (v *mover) copy(ctx context.Context) error {
	for after := ""; ; {
		var keys []string
		if err := v.r.Local(func(rd storage.Reader) error { keys = data.SlotKeys(rd, uint16(v.leave.Slot), after); return nil }); err != nil {
			return err
		}
		if err := v.send(ctx, keys); err != nil {
			return err
		}
		if len(keys) == 0 {
			break
		}
		after = keys[len(keys)-1]
		if v.unsent.count() > manyUnsent { // or a long copy would gather more than maxUnsent
			if _, err := v.catchUp(ctx); err != nil {
				return err
			}
		}
	}
	for range catchUps {
		if n, err := v.catchUp(ctx); err != nil || n <= fewUnsent {
			return err
		}
	}
	return nil
}

func (v *mover) catchUp(ctx context.Context) (n int, err error) {
	keys, err := v.unsent.take()
	if err != nil {
		return 0, err
	}
	return len(keys), v.send(ctx, keys)
}

// send sends rows as they are now; one command at least, which brings the last inode number.
func (v *mover) send(ctx context.Context, keys []string) error {
	for {
		var parcel *command.DataArrive
		var n int
		if err := v.r.Local(func(rd storage.Reader) error { parcel, n = data.Parcel(rd, keys); return nil }); err != nil {
			return err
		}
		if v.rows == 0 {
			parcel.Splits = v.splits
		}
		v.rows += n
		if _, err := v.arrive(ctx, parcel); err != nil {
			return err
		}
		if keys = keys[n:]; len(keys) == 0 {
			return nil
		}
	}
}

// handOver is the time in which the slot is not served: until nobody has a lease or a loan of it, and the other group has all.
func (v *mover) handOver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, frozenAtMost)
	defer cancel()
	slot := uint16(v.leave.Slot)
	if _, err := v.step(ctx, command.DataLeave_STEP_FREEZE); err != nil {
		return err
	}
	leaves := func(ino file.Ino) bool { return v.splits.SlotOf(ino) == slot }
	if err := v.s.leases(v.r.Group()).Revoke(ctx, leaves); err != nil {
		return err
	}
	for wait := (backoff{}); ; {
		share, err := shareOf(v.r)
		if err != nil {
			return err
		}
		if !share.Lends(slot) {
			break
		}
		if err := wait.pause(ctx, "data move"); err != nil {
			return err
		}
	}
	if _, err := v.catchUp(ctx); err != nil {
		return err
	}
	if err := v.sendFences(ctx); err != nil {
		return err
	}
	_, err := v.step(ctx, command.DataLeave_STEP_RELEASE)
	return err
}

// sendFences has the other group refuse the tokens that this one would.
func (v *mover) sendFences(ctx context.Context) error {
	for from := ""; ; {
		parcel := &command.DataArrive{Step: command.DataArrive_STEP_ROWS}
		err := v.r.Local(func(rd storage.Reader) error {
			for f := range storage.Fences(rd, from) {
				if parcel.Fences = append(parcel.Fences, &command.DataFence{Lock: f.Lock, Token: f.Token}); len(parcel.Fences) == fencesAtOnce {
					break
				}
			}
			return nil
		})
		if err != nil || len(parcel.Fences) == 0 {
			return err
		}
		if _, err := v.arrive(ctx, parcel); err != nil {
			return err
		}
		from = parcel.Fences[len(parcel.Fences)-1].Lock + "\x00"
	}
}

// unsent is the keys of the rows that were written since they were sent.
type unsent struct {
	mu   sync.Mutex
	keys map[string]bool // nil: nothing moves, or not all are known
}

func (u *unsent) gather(on bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.keys = nil; on {
		u.keys = map[string]bool{}
	}
}

// hear takes in the events of an entry before it is committed, and again after: so a row that a view shows is among the keys, and one that
// was sent before it showed comes back.
func (u *unsent) hear(events []any) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, e := range events {
		switch e := e.(type) {
		case storage.Restored:
			u.keys = nil
		case data.Wrote:
			if u.keys == nil || len(u.keys) > maxUnsent {
				u.keys = nil
				continue
			}
			for _, k := range e.Keys {
				u.keys[k] = true
			}
		}
	}
}

func (u *unsent) count() int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return len(u.keys)
}

func (u *unsent) take() ([]string, error) {
	u.mu.Lock()
	keys := u.keys
	if keys != nil {
		u.keys = map[string]bool{}
	}
	u.mu.Unlock()
	if keys == nil {
		return nil, dc.Errorf(dc.Again, "data move", "",
			"the slot is written faster than it can be copied, or its replica was rebuilt; try again under less load")
	}
	return slices.Sorted(maps.Keys(keys)), nil
}
