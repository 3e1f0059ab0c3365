package lock

import (
	"maps"
	"time"

	"missingos/srv/dc"
	"missingos/srv/replace"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// A key that is replaced through the mount has a revision for each write(2), and a watch of keys gets only the last.
// History has the id of the replacement with each step. Whether another step may follow is known only to the leader.

// writerPoll is how often a cursor looks whether the replacement that holds it up has gone on or ended.
const writerPoll = 5 * time.Millisecond

// markSteps puts the ids of replacements into a command. They are given by the index of the change. It also gives
// the puts their format.
func (s *Service) markSteps(c *command.LockCommand, replacements []uint64) {
	id := func(i int) uint64 {
		if i >= len(replacements) || s.cfg.Formats.Check(dc.Format014) != nil {
			return 0
		}
		return replacements[i]
	}
	format015 := s.cfg.Formats.Check(dc.Format015) == nil
	switch op := c.Op.(type) {
	case *command.LockCommand_Create:
		op.Create.Replacement = id(0)
	case *command.LockCommand_Put:
		op.Put.Replacement, op.Put.Format015 = id(0), format015
	case *command.LockCommand_Remove:
		op.Remove.Replacement = id(0)
	case *command.LockCommand_Batch:
		for i, change := range op.Batch.Changes {
			if change.Put != nil {
				change.Put.Replacement, change.Put.Format015 = id(i), format015
			}
		}
	}
}

type keyReplacement struct {
	path string
	id   uint64
}

// stepOf returns the replacement of which a revision is a step, and the revision's only event. Otherwise that is nil.
func stepOf(rev *command.LockHistory) (keyReplacement, *command.LockEvent) {
	if len(rev.GetEvents()) != 1 || rev.Events[0].Replacement == 0 {
		return keyReplacement{}, nil
	}
	ev := rev.Events[0]
	return keyReplacement{ev.Path, ev.Replacement}, ev
}

// wholeValues returns revs without the events of steps that a later step has continued. It stops before a step whose
// writer may still do so, which takes at most dc.ReplacePause and one commit.
func (c *keyCursor) wholeValues(revs []*command.LockHistory) ([]*command.LockHistory, error) {
	c.ahead.forgetBefore(c.next)
	writers := &c.service.replacements
	for i, rev := range revs {
		r, ev := stepOf(rev)
		if ev.GetKind() == command.LockEvent_KIND_DELETE {
			whole, err := c.wholeDeletion(rev)
			if err != nil {
				return revs[:i], err
			}
			revs[i] = whole
		}
		if ev.GetKind() != command.LockEvent_KIND_PUT {
			continue
		}
		// This is asked first: once a replacement has ended, all its steps are in history.
		open := writers.UnderWay(replace.Key{Name: r.path}, r.id) ||
			writers.Handovers.Leading(c.term.replica.Group()).Unfinished(rev.ClockMs)
		whole := &command.LockHistory{Revision: rev.Revision, ClockMs: rev.ClockMs}
		err := c.term.replica.Local(func(rd storage.Reader) error {
			c.ahead.readAfter(rd, rev)
			if !open && c.ahead.last[r] <= rev.Revision {
				before := c.ahead.wholeBefore(rd, r, ev.Before)
				whole.Events = []*command.LockEvent{{Kind: ev.Kind, Path: ev.Path, File: ev.File, Before: before}}
			}
			return nil
		})
		if err != nil || open && c.ahead.last[r] <= rev.Revision {
			return revs[:i], err
		}
		revs[i] = whole
	}
	return revs, nil
}

// wholeDeletion is for a step that undoes a creation. Its previous value would be the part that had been written.
func (c *keyCursor) wholeDeletion(rev *command.LockHistory) (*command.LockHistory, error) {
	r, ev := stepOf(rev)
	whole := &command.LockEvent{Kind: ev.Kind, Path: ev.Path, File: ev.File, Before: ev.Before}
	err := c.term.replica.Local(func(rd storage.Reader) error {
		if before := c.ahead.wholeBefore(rd, r, ev.Before); before.GetWrites() > 0 {
			whole.Before = before
		}
		return nil
	})
	return &command.LockHistory{Revision: rev.Revision, ClockMs: rev.ClockMs, Events: []*command.LockEvent{whole}}, err
}

// laterSteps is what a cursor has seen of the history ahead of it, so that it looks at each revision once.
type laterSteps struct {
	last             map[keyReplacement]uint64 // the revision of the latest step
	through          uint64
	nextClockMs      int64 // the revision after through is not earlier
	entriesAfterTrim int
}

// readAfter reads as far as the replacement with a step at rev can reach.
func (l *laterSteps) readAfter(rd storage.Reader, rev *command.LockHistory) {
	untilMs := rev.ClockMs + dc.MaxReplaceTime.Milliseconds()
	l.through = max(l.through, rev.Revision)
	if l.nextClockMs > untilMs || l.through >= lock.Totals(rd).Revision {
		return
	}
	if l.last == nil {
		l.last = map[keyReplacement]uint64{}
	}
	for h := range lock.History(rd, dc.Revision(l.through+1)) {
		if l.nextClockMs = h.ClockMs; h.ClockMs > untilMs {
			return
		}
		if r, ev := stepOf(h); ev != nil {
			l.last[r] = h.Revision
		}
		l.through = h.Revision
	}
}

// forgetBefore drops the replacements that the cursor has passed, whenever their number has doubled.
func (l *laterSteps) forgetBefore(next uint64) {
	if len(l.last) > 2*l.entriesAfterTrim {
		maps.DeleteFunc(l.last, func(_ keyReplacement, rev uint64) bool { return rev < next })
		l.entriesAfterTrim = len(l.last)
	}
}

// wholeBefore goes back from f, which the last step of r has replaced, to a value that was not a part of another.
// It stops at the empty value of a new file: clients expect a previous value for each version but the first.
func (l *laterSteps) wholeBefore(rd storage.Reader, r keyReplacement, f *command.LockFile) *command.LockFile {
	for f.GetWrites() > 1 || len(f.GetValue()) > 0 {
		writer, ev := stepOf(storedRevision(rd, f.Version))
		if ev == nil || writer != r && l.last[writer] <= f.Version {
			break
		}
		f = ev.Before
	}
	return f
}

// storedRevision returns nil if history no longer has it.
func storedRevision(rd storage.Reader, rev uint64) *command.LockHistory {
	if rev > lock.Totals(rd).Compacted {
		for h := range lock.History(rd, dc.Revision(rev)) {
			return h
		}
	}
	return nil
}
