package segment

import (
	"os"
	"sync"

	"missingos/srv/dc"
)

// SkimBytes is how much a [Skimmer] is best asked for at a time: what it has read is still in the processor's cache when it is checked and used.
const SkimBytes = 256 * dc.KiB

var skimRooms = sync.Pool{New: func() any { return new([SkimBytes]byte) }}

// A Skimmer is a [Source] for one reader that keeps nothing: its bytes are valid only until the next call. Fresh memory for a whole log would cost
// more than reading it. It must be closed.
type Skimmer struct {
	store *Store
	room  *[SkimBytes]byte
	file  *os.File // of id, or nil
	id    ID
}

// Skim makes one.
func (s *Store) Skim() *Skimmer { return &Skimmer{store: s, room: skimRooms.Get().(*[SkimBytes]byte)} }

// Bytes is [Store.Bytes].
func (k *Skimmer) Bytes(id ID, at, n uint64) (_ []byte, err error) {
	if n > SkimBytes {
		return k.store.Bytes(id, at, n)
	}
	if b := k.store.remembered(id, at, n); b != nil {
		return b, nil
	}
	if k.file == nil || k.id != id {
		k.closeFile()
		k.id = id
		k.file, err = k.store.reopen(id)
	}
	if err == nil {
		_, err = k.file.ReadAt(k.room[:n], int64(at))
	}
	return k.room[:n], readError(err, id, at, n)
}

func (k *Skimmer) closeFile() {
	if k.file != nil {
		k.store.keep(k.id, k.file)
		k.file = nil
	}
}

// Close ends what was read.
func (k *Skimmer) Close() {
	k.closeFile()
	skimRooms.Put(k.room)
}

// keep leaves a file that was read open for the next Skimmer, in the place of another: the kernel reads far ahead only on a descriptor that
// has gone straight on for a while.
func (s *Store) keep(id ID, f *os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeKeptLocked()
	s.kept, s.keptID = f, id
}

// reopen is open, unless the file is kept.
func (s *Store) reopen(id ID) (*os.File, error) {
	s.mu.Lock()
	f := s.kept
	if f == nil || s.keptID != id {
		s.mu.Unlock()
		return s.open(id)
	}
	s.kept = nil
	s.mu.Unlock()
	return f, nil
}

func (s *Store) closeKeptLocked() {
	if s.kept != nil {
		_ = s.kept.Close() // it was only read
		s.kept = nil
	}
}
