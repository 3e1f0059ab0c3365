package kv

import (
	"cmp"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// Untold is emitted at a table's home when there is something that its member groups do not know.
type Untold struct{ Table uint64 }

// Settings gives all of a table's, with defaults filled in.
func Settings(t *command.KVTable) *command.KVSetTable {
	return &command.KVSetTable{
		TtlMs: new(t.TtlMs), HistoryMs: new(t.HistoryMs), Versions: new(max(t.Versions, 1)), Auto: new(t.Auto),
		RangeBytes: new(cmp.Or(t.RangeBytes, dc.KVRangeBytes)), RangeLoad: new(cmp.Or(t.RangeLoad, dc.KVRangeLoad)),
	}
}

func (s *stage) setTable(c *command.KVSetTable) (*command.KVResult, error) {
	const op = "kv.ctl"
	if c.CreateIndex != nil || c.DropIndex != nil {
		return s.changeIndexes(c)
	}
	if err := cmp.Or(CheckTTL(op, c.GetTtlMs()), CheckTTL(op, c.GetHistoryMs())); err != nil {
		return nil, err
	}
	switch {
	case c.Versions != nil && (*c.Versions < 1 || *c.Versions > dc.MaxKVVersions):
		return nil, dc.Errorf(dc.Invalid, op, "", "a row has 1 to %d versions (MaxKVVersions)", dc.MaxKVVersions)
	case c.RangeBytes != nil && (*c.RangeBytes < dc.MinKVRangeBytes || *c.RangeBytes > dc.MaxKVRangeBytes):
		return nil, dc.Errorf(dc.Invalid, op, "", "ranges split at 64K to 1G (MinKVRangeBytes, MaxKVRangeBytes)")
	case c.RangeLoad != nil && *c.RangeLoad == 0:
		return nil, dc.Errorf(dc.Invalid, op, "", "the load of a range is one operation a second at least")
	case c.Hash != nil:
		if err := s.hash(*c.Hash); err != nil {
			return nil, err
		}
	}
	if c.Safeguards != nil {
		changed, err := s.Record.Safeguards.With(c.Safeguards)
		if err != nil {
			return nil, dc.Wrap(err, op, "")
		}
		setSafeguards(s.tx, s.id, s.Record, changed)
	}
	s.configure(c)
	s.nextRevision()
	newEdition(s.tx, s.id, s.Record)
	return &command.KVResult{}, nil
}

// configure takes over the settings that are present.
func (s *stage) configure(c *command.KVSetTable) {
	t := s.Record
	if c.TtlMs != nil {
		t.TtlMs = *c.TtlMs
	}
	if c.HistoryMs != nil {
		s.setHistory(*c.HistoryMs)
	}
	if c.GetVersions() > 1 || c.Versions != nil && t.Versions > 0 {
		t.Versions = *c.Versions
	}
	if c.Auto != nil {
		t.Auto = *c.Auto
		s.amend(s.RangeAt(nil)) // a table that was never split needs the record, for what transactions join
	}
	t.RangeBytes, t.RangeLoad = cmp.Or(c.GetRangeBytes(), t.RangeBytes), cmp.Or(c.GetRangeLoad(), t.RangeLoad)
	s.tx.Emit(Resized{s.id, s.tx.Clock()})
}

// newEdition has the member groups of a table, if there are any, told anew. The caller stores the record.
func newEdition(tx storage.Tx, id uint64, t *command.KVTable) {
	if len(t.Members) > 0 {
		t.Edition++
		tx.Emit(Untold{id})
	}
}

// join makes a group a member of a table. That comes before it gets a range, so that settings and the drop reach all groups that have one.
func (s *stage) join(c *command.KVJoin) error {
	if !slices.Contains(s.Record.Members, c.Group) {
		s.Record.Members, s.state.Timed = append(s.Record.Members, c.Group), true
		newEdition(s.tx, s.id, s.Record)
		s.amend(s.RangeAt(nil))
	}
	return nil
}

// Telling gives what the members of a table are to be told, and which they are; nil if they know all.
func Telling(r storage.Reader, home dc.GroupID, table uint64) (c *command.KVTell, members []uint64) {
	t := loadTable(r, table)
	if t.Told == t.Edition || t.Home != 0 {
		return nil, nil
	}
	return &command.KVTell{
		Table: table, Home: uint64(home), Edition: t.Edition, Settings: Settings(t), Hashed: t.Hashed,
		Dropped: t.Dropped, Safeguards: t.Safeguards, Indexes: indexSpecs(t),
	}, t.Members
}

// tell is applied in a member. An edition that comes late changes nothing.
func (a applier) tell(c *command.KVTell) (*command.KVResult, error) {
	t := loadTable(a.tx, c.Table)
	switch {
	case t.Dropped || c.Edition <= t.Edition:
		return &command.KVResult{}, nil
	case c.Dropped:
		t.Home = c.Home
		return bury(a.tx, c.Table, t), nil
	}
	return a.amending("kv.ctl", c.Table, func(s *stage) error {
		if !s.Known {
			s.RangeAt(nil).State = command.KVRange_AWAY
		}
		if c.Settings.GetHistoryMs() == t.HistoryMs {
			c.Settings.HistoryMs = nil
		}
		s.Record.Home, s.Record.Edition, s.Record.Hashed, s.state.Timed = c.Home, c.Edition, c.Hashed, true
		s.configure(c.Settings)
		s.setIndexes(c.Indexes)
		setSafeguards(s.tx, s.id, s.Record, c.Safeguards)
		return nil
	})
}

// told is applied at the home, also of a table that was dropped.
func told(tx storage.Tx, c *command.KVTold) (*command.KVResult, error) {
	if t := loadTable(tx, c.Table); t.Told < c.Edition && !isFolded(tx, c.Table) {
		t.Told = c.Edition
		tx.Set(tableKey(c.Table), encode(t))
	}
	return &command.KVResult{}, nil
}

func (a applier) advance(c *command.KVAdvance) *command.KVResult {
	if c.Table != 0 {
		a.markTime(c.Table)
	}
	state := loadState(a.tx)
	if state.Revision < c.Revision || state.ClockMs < a.nowMs {
		state.Revision, state.ClockMs = max(state.Revision, c.Revision), a.nowMs
		a.tx.Set(stateKey, encode(state))
	}
	return &command.KVResult{Revision: state.Revision}
}
