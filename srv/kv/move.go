package kv

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replace"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// The source's leader moves a range by the steps in storage/machine/kv/leave.go. It copies while the range is written, notes in memory what is written
// meanwhile, and copies that again until little is left; only for that rest do writers wait. Keeping the notes in the state would let a new leader go
// on, at the price of one more record for every write; instead it calls the move off, and whoever wanted it asks again.
const (
	moveWait     = time.Second      // after which a request to move is answered "try again"
	frozenAtMost = 2 * time.Second  // then the move is called off
	catchUps     = 8                // rounds of copying what was written during the last, at most
	fewKeys      = 256              // that are left for when the range is frozen
	longestRest  = 10 * time.Minute // after moves that failed
	maxTrail     = 64 * dc.MiB      // of keys that were written and not copied yet; then the move is called off
)

// A move is one that was asked for.
type move struct {
	table  uint64
	route  []byte
	target uint64
	done   chan struct{}
	err    error // set before done is closed
}

// A mover is a term's one move at a time.
type mover struct {
	asked chan *move
	left  chan struct{} // holds one token after a LEAVE: one whose answer did not come may be applied later

	mu      sync.Mutex
	current *move
	trail   *trail
	failed  map[uint64]failure // by table, since its last move that succeeded
}

// A failure is when a move failed, and how long the leader then leaves the table's ranges where they are: each try may copy a whole range.
type failure struct {
	at   time.Time
	rest time.Duration
}

// A trail is what was written to a leaving range and has not been copied since.
type trail struct {
	table uint64
	of    *command.KVMove // nil until LEAVE is answered
	keys  map[string]bool
	bytes int
	seen  uint64 // the number of the last event
	lost  bool
}

// Move has the range that a route is in moved to another group.
func (s *Service) Move(ctx context.Context, r *dcpb.KVMoveRequest) (*dcpb.KVChangeReply, error) {
	const op = "kv.move"
	rep, _, err := s.admit(op, r.Header)
	if err = cmp.Or(err, s.cfg.Spread()); err != nil {
		return nil, err
	}
	t := s.leaders.Of(rep.Group())
	if t == nil || r.Target == uint64(rep.Group()) {
		return nil, dc.Errorf(dc.WrongEpoch, op, "",
			"the group's leader or the range's group has just changed; try again")
	}
	m := t.mover.ask(&move{table: r.Table, route: r.Route, target: r.Target, done: make(chan struct{})})
	select {
	case <-m.done:
		if m.table == r.Table && m.target == r.Target && bytes.Equal(m.route, r.Route) {
			return &dcpb.KVChangeReply{}, passing(m.err)
		}
	case <-time.After(moveWait):
	case <-ctx.Done():
	}
	return nil, dc.Errorf(dc.Again, op, "", "a range is being copied out of group %s", rep.Group())
}

// passing makes dc.Again of what ends a move when a leader changes: it is to be asked for again.
func passing(err error) error {
	if err != nil && slices.Contains([]dc.Kind{dc.NotLeader, dc.Unavailable, dc.Interrupted, dc.Stale}, dc.KindOf(err)) {
		return dc.Errorf(dc.Again, "kv.move", "", "%w", err)
	}
	return err
}

// ask gives the move that is under way; m if there was none.
func (v *mover) ask(m *move) *move {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.current == nil {
		v.current = m
		v.asked <- m // it has room for the current one
	}
	return v.current
}

func (v *mover) end() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if m := v.current; m.err == nil {
		delete(v.failed, m.table)
	} else if !slices.Contains([]dc.Kind{dc.Invalid, dc.NotFound, dc.WrongEpoch}, dc.KindOf(m.err)) {
		rest := retry.Backoff{First: loadWindow, Max: longestRest}.After(v.failed[m.table].rest)
		v.failed[m.table] = failure{time.Now(), rest}
	}
	close(v.current.done)
	v.current, v.trail = nil, nil
}

func (v *mover) restAfterFailure(table uint64) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	f := v.failed[table]
	return time.Until(f.at.Add(f.rest))
}

// runMoves does the moves that are asked for until ctx ends, each after the one before is finished, whoever began that.
func (t *term) runMoves(ctx context.Context) {
	for ctx.Err() == nil {
		err := t.finishMove(ctx)
		t.reportWork(ctx, 0, "finish the move of a range", err)
		if err != nil {
			if ctx.Err() == nil {
				t.cfg.Log.Warn("a move of a range is not finished yet", "group", t.r.Group().String(), "err", err)
			}
			retry.Sleep(ctx, retryAfter/4)
			continue
		}
		select {
		case <-ctx.Done():
		case <-t.mover.left:
		case m := <-t.mover.asked:
			m.err = t.move(ctx, m)
			if m.err != nil && ctx.Err() == nil {
				t.cfg.Log.Info("cannot move a range",
					"table", m.table, "group", t.r.Group().String(), "to", dc.GroupID(m.target).String(), "err", m.err)
			}
			t.mover.end()
		}
	}
}

// finishMove ends the outgoing move, if there is one: backwards if it can still be called off, else forwards.
func (t *term) finishMove(ctx context.Context) error {
	var m *command.KVMove
	err := t.r.Local(func(rd storage.Reader) error {
		m = kv.Outgoing(rd)
		return nil
	})
	if err != nil || m == nil {
		return err
	}
	res, err := t.step(ctx, command.KVMoveStep_CALL_OFF, m)
	if err != nil {
		return err
	}
	return t.conclude(ctx, res.Move)
}

// conclude tells the target of a move that was released, or called off, and forgets it.
func (t *term) conclude(ctx context.Context, m *command.KVMove) error {
	step := command.KVMoveStep_DISCARD
	if m.Range.State == command.KVRange_RELEASED {
		step = command.KVMoveStep_ADOPT
	}
	if _, err := t.carry(ctx, m.Target, &command.KVMoveStep{Step: step, Move: m}); err != nil {
		return err
	}
	_, err := t.step(ctx, command.KVMoveStep_FINISH, m)
	return err
}

func (t *term) step(ctx context.Context, step command.KVMoveStep_Step, m *command.KVMove) (*command.KVResult, error) {
	return t.do(ctx, &command.KVMoveStep{Step: step, Move: m})
}

// move takes a range to its target. What it leaves unfinished, finishMove finds.
func (t *term) move(ctx context.Context, asked *move) error {
	began, self := time.Now(), uint64(t.r.Group())
	home := self
	if err := t.local(asked.table, func(_ kv.Rows, open *kv.Table) { home = cmp.Or(open.Record.Home, self) }); err != nil {
		return err
	}
	if asked.target != home {
		if _, err := t.carry(ctx, home, &command.KVJoin{Table: asked.table, Group: asked.target}); err != nil {
			return err
		}
	}
	t.mover.follow(&trail{table: asked.table, keys: map[string]bool{}}, nil)
	res, err := t.step(ctx, command.KVMoveStep_LEAVE, &command.KVMove{Table: asked.table, Start: asked.route, Source: self, Target: asked.target})
	if err != nil {
		return err
	}
	m := res.Move
	t.mover.follow(nil, m)
	var times kv.Times
	if err := t.copyLive(ctx, m, &times); err != nil {
		return err
	}
	// The records of replacements stay with this leader, so none may be under way when the range changes its group.
	replaceable, err := t.replacements.ReadMany(ctx, func(k replace.Key) bool {
		return k.Table == m.Table && kv.Span{Start: m.Start, End: m.End}.Has(dc.Route([]byte(k.Name), m.Hashed))
	})
	if err != nil {
		return err
	}
	defer replaceable()
	frozen := time.Now()
	if m, err = t.release(ctx, m, &times); err != nil {
		return err
	}
	replaceable()
	if err := t.conclude(ctx, m); err != nil {
		return err
	}
	t.cfg.Log.Info("range moved", "table", m.Table, "start", string(m.Start), "group", t.r.Group().String(), "to", dc.GroupID(m.Target).String(), "took", time.Since(began), "frozen", time.Since(frozen))
	return nil
}

// copyLive copies a range while it is written, until the target lacks little.
func (t *term) copyLive(ctx context.Context, m *command.KVMove, times *kv.Times) error {
	if _, err := t.carry(ctx, m.Target, &command.KVMoveStep{Step: command.KVMoveStep_ARRIVE, Move: m}); err != nil {
		return err
	}
	var after []byte
	sendsTimes := t.cfg.Formats.Check(dc.Format016) == nil
	_, err := t.fill(ctx, m, func(rd storage.Reader, c *command.KVMoveStep) bool {
		c.Records, after = kv.Records(rd, m, after, pageBytes)
		if c.First = true; sendsTimes {
			times.Note(rd, m.Table, c.Records)
		}
		return after != nil
	})
	for round, keys := 0, fewKeys+1; err == nil && round < catchUps && keys > fewKeys; round++ {
		if err = t.sendTimes(ctx, m, times); err == nil {
			keys, err = t.catchUp(ctx, m, 0)
		}
	}
	return err
}

// sendTimes copies the times of the table's marks, so that few are left for when the range is frozen.
func (t *term) sendTimes(ctx context.Context, m *command.KVMove, times *kv.Times) error {
	if times.From == 0 {
		return nil
	}
	_, err := t.fill(ctx, m, func(rd storage.Reader, c *command.KVMoveStep) (more bool) {
		c.Records, more = times.Next(rd)
		return more
	})
	return err
}

// catchUp copies what the trail has, which must reach to an event at least, and tells how many keys that were.
func (t *term) catchUp(ctx context.Context, m *command.KVMove, touches uint64) (int, error) {
	keys, err := t.mover.drain(touches)
	n := len(keys)
	if err != nil || n == 0 {
		return 0, err
	}
	_, err = t.fill(ctx, m, func(rd storage.Reader, c *command.KVMoveStep) bool {
		table := kv.TableRecord(rd, m.Table)
		for size := 0; size < pageBytes && len(keys) > 0; keys = keys[1:] {
			if key := []byte(keys[0]); kv.Covers(m, key) {
				rec := kv.Record(rd, key)
				c.Records, size = append(c.Records, rec), size+len(rec.Key)+len(rec.Value)+kv.IndexingBytes(table, rec)
			}
		}
		return len(keys) > 0
	})
	return n, err
}

// release freezes a range, copies the rest, and gives the range up.
func (t *term) release(ctx context.Context, m *command.KVMove, times *kv.Times) (*command.KVMove, error) {
	brief, cancel := context.WithTimeout(ctx, frozenAtMost)
	defer cancel()
	res, err := t.step(brief, command.KVMoveStep_FREEZE, m)
	for err == nil && res.More { // renames that have begun end first
		retry.Sleep(brief, sweepPause)
		res, err = t.step(brief, command.KVMoveStep_FREEZE, m)
	}
	if err == nil {
		_, err = t.catchUp(brief, m, res.Touches)
	}
	if err != nil {
		return nil, err
	}
	from := "" // a holder that the source knows to have lost its lock must not write at the target
	counted, err := t.fill(brief, m, func(rd storage.Reader, c *command.KVMoveStep) bool {
		size, more := 0, false
		if c.Records, more = times.Next(rd); more {
			return true
		}
		for f := range storage.Fences(rd, from) {
			if from = f.Lock; size >= pageBytes {
				return true
			}
			c.Fences, size = append(c.Fences, &command.KVFence{Lock: []byte(f.Lock), Token: f.Token}), size+len(f.Lock)+16
		}
		return false
	})
	if err != nil {
		return nil, err
	}
	res, err = t.step(ctx, command.KVMoveStep_RELEASE, &command.KVMove{Id: m.Id, Range: counted, MarksFrom: times.From})
	return res.GetMove(), err
}

// fill sends pages to the target for as long as page says that there are more, each read from the state as it is then, and gives the target's totals.
func (t *term) fill(ctx context.Context, m *command.KVMove, page func(storage.Reader, *command.KVMoveStep) (more bool)) (*command.KVRange, error) {
	for {
		c, more := &command.KVMoveStep{Step: command.KVMoveStep_FILL, Move: m}, false
		err := t.r.Local(func(rd storage.Reader) error {
			more = page(rd, c)
			return ctx.Err()
		})
		if err != nil {
			return nil, err
		}
		if more && len(c.Records)+len(c.Fences) == 0 {
			continue
		}
		if res, err := t.carry(ctx, m.Target, c); err != nil || !more {
			return res.GetMove().GetRange(), err
		}
	}
}

// follow begins a trail, or says of which move the present one is.
func (v *mover) follow(t *trail, of *command.KVMove) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.trail = cmp.Or(t, v.trail)
	v.trail.of = of
}

// touched runs on the apply path.
func (v *mover) touched(ev kv.Touched) {
	v.mu.Lock()
	defer v.mu.Unlock()
	t := v.trail
	if t == nil || t.table != ev.Table || t.lost {
		return
	}
	for _, key := range ev.Keys {
		if (t.of == nil || kv.Covers(t.of, key)) && !t.keys[string(key)] {
			t.keys[string(key)], t.bytes = true, t.bytes+len(key)+32
		}
	}
	t.lost, t.seen = ev.Number != t.seen+1 || t.bytes > maxTrail, ev.Number
}

// drain takes the keys out of the trail, in order.
func (v *mover) drain(touches uint64) ([]string, error) {
	v.mu.Lock()
	t := v.trail
	keys, whole := t.keys, !t.lost && t.seen >= touches
	t.keys, t.bytes = map[string]bool{}, 0
	v.mu.Unlock()
	if !whole {
		return nil, dc.Errorf(dc.Busy, "kv.move", "",
			"the range is written faster than it can be copied, or this replica was rebuilt meanwhile; it stays "+
				"where it is")
	}
	return slices.Sorted(maps.Keys(keys)), nil
}
