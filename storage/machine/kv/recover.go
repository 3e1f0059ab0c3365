package kv

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// Recover edits the state of group self, which may have lost its latest entries or all, so that it agrees with the
// other kv groups in all: once its next leader has ended its move, every range of a table is served by exactly one
// group. Later revisions, moves and intents are above floor. It returns the tables of which a range is now served by a
// group that may have any part of its rows.
func Recover(tx storage.Tx, self dc.GroupID, all []storage.GroupState, floor uint64) (incomplete []uint64) {
	a := applier{tx: &unpackingTx{Tx: tx, unpacked: unpacked{stored: tx}}, version: Version, seesTrash: true}
	state := loadState(tx)
	state.Revision = max(state.Revision+1, floor)
	state.Moves, state.Intents = max(state.Moves, floor), max(state.Intents, floor)
	tx.Set(stateKey, encode(state))
	if m := Outgoing(tx); m != nil {
		_, _ = a.goOn(command.KVMoveStep_CALL_OFF, m) // as its next leader would; it changes nothing if it is too late
	}
	var tables []*sharedTable
	for _, t := range sharedTables(all) {
		if slices.Contains(t.groups, self) {
			t.findClaims()
			tables = append(tables, t)
		}
		if t.forgotten[self] != nil {
			tx.Delete(outgoingKey) // it was finished before the forgotten move began
		}
	}
	for _, t := range tables {
		if a.recoverTable(self, t) {
			incomplete = append(incomplete, t.id)
		}
	}
	a.settleForgottenIntents(self, all)
	for _, other := range all {
		source := uint64(other.Group)
		if moves := loadState(other).Moves; other.Group != self && moves > concluded(tx, source) {
			tx.Set(concludedKey(source), tuple.AppendUint(nil, moves))
		}
	}
	return incomplete
}

// settleForgottenIntents ends the renames whose targets no longer have a receipt, and would refuse them for ever. The
// old names stay.
func (a applier) settleForgottenIntents(self dc.GroupID, all []storage.GroupState) {
	for _, intent := range slices.Collect(Intents(a.tx)) {
		if target, ok := stateOf(all, intent.Target); ok {
			v, _ := target.Get(receiptKey(uint64(self), 0))
			if forgotten, _, _ := tuple.TakeUint(v); intent.Id <= forgotten {
				_, _ = a.settle(&command.KVSettle{Id: intent.Id}) // it cannot fail
			}
		}
	}
}

func stateOf(all []storage.GroupState, id uint64) (storage.GroupState, bool) {
	i := slices.IndexFunc(all, func(g storage.GroupState) bool { return g.Group == dc.GroupID(id) })
	if i < 0 {
		return storage.GroupState{}, false
	}
	return all[i], true
}

// A sharedTable is what all groups know of a table that has members.
type sharedTable struct {
	id      uint64
	all     []storage.GroupState
	groups  []dc.GroupID     // the home first
	latest  *command.KVTable // the record of the highest edition
	dropped bool

	claims []claim
	// forgotten has, by source, the moves that a safe target waits for and a forced source does not remember. The range
	// of each is RELEASED if the target is to adopt what it has, and otherwise SERVED.
	forgotten map[dc.GroupID]*command.KVMove
}

// sharedTables gives them by id.
func sharedTables(all []storage.GroupState) []*sharedTable {
	shared := map[uint64]*sharedTable{}
	for _, g := range all {
		for id, record := range Tables(g, 0) {
			if record.Home == 0 && len(record.Members) == 0 {
				continue
			}
			t := shared[id]
			if t == nil {
				home := cmp.Or(dc.GroupID(record.Home), g.Group)
				t = &sharedTable{id: id, all: all, groups: []dc.GroupID{home}, latest: record}
				shared[id] = t
			}
			for _, member := range slices.Concat([]uint64{uint64(g.Group)}, record.Members, sources(g, id)) {
				if !slices.Contains(t.groups, dc.GroupID(member)) {
					t.groups = append(t.groups, dc.GroupID(member))
				}
			}
			if t.dropped = t.dropped || record.Dropped; record.Edition > t.latest.Edition {
				t.latest = record
			}
		}
	}
	for id, t := range shared {
		if slices.ContainsFunc(all, func(g storage.GroupState) bool { return isFolded(g, id) }) {
			t.dropped, t.latest = true, proto.CloneOf(t.latest)
			t.latest.Edition++ // the drop was later than all that is recorded
		}
	}
	return slices.SortedFunc(maps.Values(shared), func(a, b *sharedTable) int { return cmp.Compare(a.id, b.id) })
}

// rangesOf gives the ranges that a group has recorded for a table.
func rangesOf(g storage.Reader, table uint64) []*Range {
	open, err := openTable(g, "", table, true)
	if err != nil || !open.Known {
		return nil
	}
	return slices.Collect(open.Ranges(Span{}))
}

// sources gives the groups from which ranges of a table are arriving in g.
func sources(g storage.Reader, table uint64) (groups []uint64) {
	for _, r := range rangesOf(g, table) {
		if r.State == command.KVRange_ARRIVING {
			groups = append(groups, r.Source)
		}
	}
	return groups
}

// A claim is a reason for a group to serve a span. Of two, the one of higher rank wins.
type claim struct {
	Span
	group dc.GroupID
	rank  int64 // the epoch, or one of the following
}

const (
	rankSafe     = math.MaxInt64 // the group has kept its majority, so what it says is true
	rankArriving = 0             // it has a part of the rows
	rankMember   = -1            // it has none
)

func (s Span) overlaps(t Span) bool { return s.Has(t.Start) || t.Has(s.Start) }

// findClaims lists the claims on the table's ranges, and decides the forgotten moves.
func (t *sharedTable) findClaims() {
	t.forgotten = map[dc.GroupID]*command.KVMove{}
	for _, id := range t.groups {
		g, ok := stateOf(t.all, uint64(id))
		if !ok {
			continue
		}
		if g.Forced {
			t.claims = append(t.claims, claim{Span{}, id, rankMember})
		}
		for _, r := range rangesOf(g, t.id) {
			switch {
			case !g.Forced:
				t.claimSafely(g, r)
			case r.Readable(), r.State == command.KVRange_RELEASED:
				t.claims = append(t.claims, claim{r.Span(), id, int64(r.Epoch)})
			case r.State == command.KVRange_ARRIVING:
				t.claims = append(t.claims, claim{r.Span(), id, rankArriving})
			}
		}
	}
	for _, m := range t.forgotten {
		moved := Span{m.Start, m.End}
		if !slices.ContainsFunc(t.claims, func(c claim) bool { return c.rank > rankArriving && c.overlaps(moved) }) {
			m.Range.State = command.KVRange_RELEASED // a part of the rows is better than none
			t.claims = append(t.claims, claim{moved, dc.GroupID(m.Target), rankSafe})
		}
	}
}

// claimSafely claims a range of g, which is not forced, if it ends up in such a group without any edit.
func (t *sharedTable) claimSafely(g storage.GroupState, r *Range) {
	stays := r.Readable()
	switch r.State {
	case command.KVRange_RELEASED:
		target, ok := stateOf(t.all, Outgoing(g).GetTarget())
		stays = ok && !target.Forced
	case command.KVRange_ARRIVING:
		source, ok := stateOf(t.all, r.Source)
		if !ok {
			return
		}
		switch m := Outgoing(source); {
		case m.GetId() == r.Move:
			calledOff := source.Forced || m.Range.State == command.KVRange_SERVED
			stays = m.Range.State == command.KVRange_RELEASED || !calledOff
		case source.Forced:
			t.forgotten[source.Group] = &command.KVMove{
				Id: r.Move, Source: r.Source, Target: uint64(g.Group), Table: t.id, Start: r.Start, End: r.End,
				Hashed: t.latest.Hashed, Range: &command.KVRange{State: command.KVRange_SERVED},
			}
		default: // the move has ended since g was read
			stays = true
		}
	}
	if stays {
		t.claims = append(t.claims, claim{r.Span(), g.Group, rankSafe})
	}
}

// An award is a span that a group is to serve, or is not.
type award struct {
	Span
	own bool
}

// awards divides all routes into the spans that self wins and the others. epoch is above all that self may win.
func awards(claims []claim, self dc.GroupID) (all []award, epoch uint64) {
	starts := [][]byte{nil}
	for _, c := range claims {
		if starts = append(starts, c.Start, c.End); c.rank != rankSafe {
			epoch = max(epoch, uint64(c.rank+1))
		}
	}
	slices.SortFunc(starts, bytes.Compare)
	for _, start := range slices.CompactFunc(starts, bytes.Equal) {
		best := claim{rank: rankMember - 1}
		for _, c := range claims {
			if c.rank > best.rank && c.Has(start) {
				best = c
			}
		}
		own := best.group == self
		if n := len(all); n > 0 && all[n-1].own == own {
			continue
		} else if n > 0 {
			all[n-1].End = start
		}
		all = append(all, award{Span{Start: start}, own})
	}
	return all, epoch
}

func (a applier) recoverTable(self dc.GroupID, t *sharedTable) (incomplete bool) {
	tell := &command.KVTell{
		Table: t.id, Home: uint64(t.groups[0]), Edition: t.latest.Edition, Settings: Settings(t.latest),
		Hashed: t.latest.Hashed, Dropped: t.dropped, Safeguards: t.latest.Safeguards, Indexes: indexSpecs(t.latest),
	}
	_, _ = a.tell(tell) // it fails only for a dropped table, as the next line does
	s, err := a.stage("", t.id)
	if err != nil {
		return false
	}
	if self == t.groups[0] {
		s.Record.Home, s.Record.Members, s.Record.Told, s.amended = 0, nil, 0, true
		for _, member := range t.groups[1:] {
			s.Record.Members = append(s.Record.Members, uint64(member))
		}
	}
	if HasUnique(s.Record) { // a row may have a value again that one in another group has taken since
		s.Record.Reverify, s.amended = true, true
	}
	spans, epoch := awards(t.claims, self)
	s.takeBack(spans)
	for _, span := range spans {
		for at := span.Start; ; {
			g := s.RangeAt(at)
			if span.own != g.Readable() || g.State == command.KVRange_ARRIVING {
				g = s.cut(g, span.Span)
				incomplete = incomplete || span.own && g.State != command.KVRange_RELEASED
				s.reassign(g, span.own, epoch)
			}
			if at = g.End; len(at) == 0 || !span.Has(at) {
				break
			}
		}
	}
	for g := range s.Ranges(Span{}) {
		if g.State == command.KVRange_RELEASED && Outgoing(s.tx) == nil {
			s.abandon(g)
		}
	}
	if m := t.forgotten[self]; m != nil {
		s.resume(m, epoch)
		incomplete = incomplete || m.Range.State == command.KVRange_RELEASED
	}
	s.flush()
	return incomplete
}

// resume records a forgotten move as released or called off, so that the next leader tells its target.
func (s *stage) resume(m *command.KVMove, epoch uint64) {
	if m.Range.State == command.KVRange_RELEASED {
		g := s.cut(s.RangeAt(m.Start), Span{m.Start, m.End})
		g.State, g.Epoch = command.KVRange_RELEASED, epoch
		s.amend(g)
		m.Range, m.Revision, m.Oldest = g.KVRange, s.state.Revision, s.state.Revision
	}
	s.tx.Set(outgoingKey, encode(m))
}

// takeBack forgets the move of a released range of which the group is to serve a part after all.
func (s *stage) takeBack(spans []award) {
	m := Outgoing(s.tx)
	if m.GetTable() != s.id || m.GetRange().GetState() != command.KVRange_RELEASED {
		return
	}
	moved := Span{m.Start, m.End}
	if slices.ContainsFunc(spans, func(a award) bool { return a.own && a.overlaps(moved) }) {
		s.tx.Delete(outgoingKey)
	}
}

// cut divides a range at the bounds of a span that it overlaps, and gives the part within.
func (s *stage) cut(g *Range, to Span) *Range {
	if bytes.Compare(to.Start, g.Start) > 0 {
		left := g
		g = s.divide(left, to.Start)
		s.recount(left)
	}
	if len(to.End) > 0 && g.Span().Has(to.End) {
		s.recount(s.divide(g, to.End))
	}
	s.recount(g)
	return g
}

func (s *stage) recount(g *Range) {
	g.Rows, g.Bytes = 0, 0
	p := Part{s.id, s.Record.Hashed, []Span{g.Span()}}
	for k, v := range s.tx.Scan(p.stored(rowRow)[0]) {
		if p.holds(k) {
			g.tally(pathOf(k), v, true, +1)
		}
	}
}

// reassign has the group serve a range whose totals are exact, or purge it.
func (s *stage) reassign(g *Range, own bool, epoch uint64) {
	if g.Readable() {
		s.Record.Rows -= uint64(g.Rows)
		s.Record.Bytes -= uint64(g.Bytes)
	}
	g.Source, g.Move = 0, 0
	if !own {
		s.abandon(g)
		return
	}
	g.State, g.Epoch, g.Cursor = command.KVRange_SERVED, epoch, nil
	s.renew(g)
	s.Record.Rows += uint64(g.Rows)
	s.Record.Bytes += uint64(g.Bytes)
	s.Record.Oldest = s.state.Revision // the range's history may be missing too
}
