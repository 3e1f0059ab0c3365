package lock

import (
	"bytes"
	"encoding/binary"
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// promoteSteps bounds how many waiters one command lets in; a longer queue goes on with LockAdvance.
const promoteSteps = 64

// A stage gathers what one command will write, so that a command which is refused half way has written nothing.
type stage struct {
	tx    storage.Tx
	rows  map[string][]byte // nil: deleted
	order []string          // keys of rows as first written

	state   *command.LockState
	before  []byte
	history []*command.LockHistory       // one a revision of this command
	open    bool                         // the last of history still takes events
	past    bool                         // the command's version notes what files were before
	lean    bool                         // and chains puts and files packs
	noted   map[string]*command.LockFile // what files are after their last event of this command
	events  []any
	steps   int     // left of promoteSteps
	packer  *packer // of a batch
	scratch []byte

	keyChanges keyChanges
}

func newStage(tx storage.Tx) *stage {
	s := &stage{tx: tx, rows: map[string][]byte{}, noted: map[string]*command.LockFile{}, state: &command.LockState{}, steps: promoteSteps}
	if b, ok := tx.Get(stateKey); ok {
		decode(b, s.state)
		s.before = append([]byte{}, b...) // not nil, even if empty
	} else {
		s.state.LockDelayMs = uint32(dc.LockDelay.Milliseconds())
	}
	return s
}

func encode(m command.Message) []byte { return command.Append([]byte{}, m) }

func decode(b []byte, m command.Message) {
	if err := command.Unmarshal(b, m); err != nil {
		panic("lock: stored record: " + err.Error())
	}
}

// Get reads the state as the command has it so far.
func (s *stage) Get(key []byte) ([]byte, bool) {
	if v, ok := s.rows[string(key)]; ok {
		return v, v != nil
	}
	return s.tx.Get(key)
}

// Scan yields rows of the state before the command, with its changes to and deletions of them; rows it added are not seen.
func (s *stage) Scan(span storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		for k, v := range s.tx.Scan(span) {
			if changed, ok := s.rows[string(k)]; ok {
				if changed == nil {
					continue
				}
				v = changed
			}
			if !yield(k, v) {
				return
			}
		}
	}
}

func (s *stage) set(key, value []byte) {
	k := string(key)
	if _, ok := s.rows[k]; !ok {
		s.order = append(s.order, k)
	}
	if value == nil {
		value = []byte{}
	}
	s.rows[k] = value
}

func (s *stage) put(key []byte, m command.Message) { s.set(key, encode(m)) }

func (s *stage) delete(key []byte) {
	s.set(key, nil)
	s.rows[string(key)] = nil
}

// revise records an event under the revision that is open, beginning one if none is.
func (s *stage) revise(ev *command.LockEvent) uint64 {
	if ofFile(ev) {
		s.note(ev)
	}
	if !s.open {
		s.state.Revision++
		s.history = append(s.history, &command.LockHistory{Revision: s.state.Revision, ClockMs: s.tx.Clock()})
		s.open = true
	}
	h := s.history[len(s.history)-1]
	h.Events = append(h.Events, ev)
	return h.Revision
}

// begin gives the revision that the next event will have.
func (s *stage) begin() uint64 {
	if s.open {
		return s.state.Revision
	}
	return s.state.Revision + 1
}

// settle closes the open revision: the next event begins another.
func (s *stage) settle() { s.open = false }

func (s *stage) emit(ev any) { s.events = append(s.events, ev) }

// flush writes everything; after it the command has happened.
func (s *stage) flush() {
	s.commit()
	if b := encode(s.state); s.before == nil || !bytes.Equal(b, s.before) {
		s.tx.Set(stateKey, b)
	}
}

// commit writes all but the totals.
func (s *stage) commit() {
	for _, h := range s.history {
		s.scratch = command.Append(s.scratch[:0], h)
		p := s.packer
		if p != nil && len(s.scratch) > packedRevisionBytes {
			p.flush(s)
			p = nil
		}
		if s.index(h, p); p != nil {
			p.add(s, h.Revision, s.scratch)
		} else {
			s.keepHistory(h.Revision, s.scratch)
		}
	}
	for _, k := range s.order {
		s.scratch = append(s.scratch[:0], k...)
		if v := s.rows[k]; v != nil {
			s.tx.Set(s.scratch, v)
		} else {
			s.tx.Delete(s.scratch)
		}
	}
	for _, h := range s.history {
		s.tx.Emit(h)
	}
	for _, ev := range s.events {
		s.tx.Emit(ev)
	}
}

// reset forgets what is staged, but for the totals.
func (s *stage) reset() {
	clear(s.rows)
	clear(s.noted)
	s.keyChanges = keyChanges{}
	s.order, s.history, s.events, s.open = s.order[:0], s.history[:0], s.events[:0], false
}

func prefixed(prefix []byte) storage.Span { return storage.Span{Start: prefix, End: after(prefix)} }

func number(b []byte) uint64 { return binary.BigEndian.Uint64(b) }

func bytesOf(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }
