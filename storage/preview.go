package storage

import (
	"iter"

	"missingos/srv/dc"
)

// A Preview is the state that a shard would have after further entries. What they write is kept in memory, and the
// shard is not changed. It is not for concurrent use, and has no segments.
type Preview struct {
	shard *Shard
	base  dc.Index
	over  overlay
}

// Preview applies the entries that follow the shard's present state, which after yields.
func (s *Shard) Preview(after func(Mark) iter.Seq2[Entry, error]) (*Preview, error) {
	pin, err := s.Pin()
	if err != nil {
		return nil, err
	}
	defer pin.Release()
	p := &Preview{shard: s, base: pin.Index}
	return p, pin.read(func(r Reader) error {
		p.over.base = r
		l := newLedger(s.machine)
		l.applied, l.term, l.clock = pin.Index, pin.Term, pin.Clock
		if err := l.answers.load(r); err != nil {
			return err
		}
		if err := l.fences.load(r); err != nil {
			return err
		}
		for e, err := range after(pin.Mark) {
			if err != nil {
				return err
			}
			l.entry(&p.over, e)
		}
		return nil
	})
}

// View runs fn on the previewed state. It fails with dc.Stale if the shard has applied entries meanwhile.
func (p *Preview) View(fn func(Reader) error) error {
	pin, err := p.shard.Pin()
	if err != nil {
		return err
	}
	defer pin.Release()
	if pin.Index != p.base {
		return dc.Errorf(dc.Stale, "storage.preview", p.shard.dir, "the shard has applied further entries")
	}
	return pin.read(func(r Reader) error {
		p.over.base = r
		return fn(&tx{over: &p.over})
	})
}

// A Change sets or deletes one row.
type Change struct {
	Key, Value []byte
	Deleted    bool
}

// Changes gives what edit would write to a state at the time clockMs, in key order. edit must not use segments or
// fences, and its events are dropped.
func Changes(state Reader, clockMs int64, edit func(Tx)) (all []Change) {
	over := &overlay{base: state}
	edit(&tx{over: over, clock: clockMs})
	if len(over.appended)+len(over.droppedSegments) > 0 {
		panic("storage: an edit has used segments")
	}
	over.rows.all(func(r row) bool {
		all = append(all, Change{r.key, r.value, r.dropped})
		return true
	})
	return all
}

// A GroupState is one of several groups of a kind, as a recovery from a lost majority finds it.
type GroupState struct {
	Reader
	Group dc.GroupID
	// Forced says that the group may have lost its latest entries, or all. Only such a group can be edited.
	Forced bool
}
