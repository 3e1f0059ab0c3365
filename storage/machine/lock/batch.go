package lock

import (
	"missingos/srv/dc"
	"missingos/storage/command"
)

// batchHistoryBytes bounds the work of a batch: a small put over a large value writes that into history. Changes beyond it are refused.
const batchHistoryBytes = 1 * dc.MiB

// batch does changes that have nothing to do with each other, each as a command of its own would: under its own revisions, and refused without a trace.
// What they share is the reading and writing of the totals, and rows of history.
func (s *stage) batch(c *command.LockBatch) *command.LockResult {
	s.packer = &packer{row: make([]byte, 0, min(len(c.Changes)*dc.KiB/2, packBytes+dc.KiB))}
	outcomes := make([]*command.LockOutcome, len(c.Changes))
	var totals []byte
	full := s.state.HistoryBytes + batchHistoryBytes
	for i, change := range c.Changes {
		if s.state.HistoryBytes >= full {
			outcomes[i] = &command.LockOutcome{}
			continue
		}
		s.steps = max(s.steps, 1) // a release hands its lock on, however many did before it
		totals = command.Append(totals[:0], s.state)
		if outcomes[i] = s.one(change, c.CheckedFor); outcomes[i].Done {
			s.commit()
		} else {
			s.state.Reset()
			decode(totals, s.state)
		}
		s.reset()
	}
	s.packer.flush(s)
	return &command.LockResult{Outcomes: outcomes}
}

// one stages a change of a batch. Why it is refused is not kept: its caller asks again, alone, and hears that.
func (s *stage) one(c *command.LockChange, who *command.LockCaller) *command.LockOutcome {
	var res *command.LockResult
	var err error
	switch {
	case c.Put != nil:
		if f, err := s.replace(c.Put, who); err == nil {
			return &command.LockOutcome{Done: true, Version: f.Version, Created: f.Created, Size: f.Size}
		}
	case c.Acquire != nil:
		res, err = s.acquire(c.Acquire, who)
	case c.Release != nil:
		res, err = s.release(c.Release)
	}
	if res == nil || err != nil {
		return &command.LockOutcome{}
	}
	return &command.LockOutcome{Done: true, Fence: res.Fence}
}
