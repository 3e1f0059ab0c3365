package handover

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

const (
	// slotBytes divides a page, so a process that is killed writes all of a slot or nothing.
	slotBytes = 2048
	// MaxRecords bounds a [Table]. Further records are not kept.
	MaxRecords = 1 << 16
	// A slot has a checksum of the rest, the id, the lengths of the owner and of the record, and those two.
	slotHeaderBytes = 4 + 8 + 2 + 2
)

// A Table keeps small records in memory that outlives a crash of the daemon. A record has an owner and an id. The nil
// Table keeps nothing.
type Table struct {
	file *os.File

	mu      sync.Mutex
	slots   int64
	free    []int64
	earlier map[string]map[uint64]storedRecord // by owner, until that asks for its section
}

type storedRecord struct {
	slot int64
	text []byte
}

// NewTable returns an empty table.
func NewTable() (*Table, error) {
	fd, err := unix.MemfdCreate("dc-open-files", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return OpenTable(fd)
}

// OpenTable reads the table of an earlier daemon, and takes fd over.
func OpenTable(fd int) (*Table, error) {
	t := &Table{file: os.NewFile(uintptr(fd), "table"), earlier: map[string]map[uint64]storedRecord{}}
	for slot := make([]byte, slotBytes); t.slots < MaxRecords; t.slots++ {
		n, err := t.file.ReadAt(slot, t.slots*slotBytes)
		if err != nil && err != io.EOF {
			t.file.Close()
			return nil, err
		} else if n == 0 {
			break
		}
		owner, id, text, ok := parseSlot(slot[:n])
		if !ok {
			t.free = append(t.free, t.slots)
			continue
		}
		if t.earlier[owner] == nil {
			t.earlier[owner] = map[uint64]storedRecord{}
		}
		t.earlier[owner][id] = storedRecord{t.slots, bytes.Clone(text)}
	}
	return t, nil
}

func formatSlot(owner string, id uint64, text []byte) []byte {
	slot := binary.LittleEndian.AppendUint64(make([]byte, 4, slotHeaderBytes+len(owner)+len(text)), id)
	slot = binary.LittleEndian.AppendUint16(slot, uint16(len(owner)))
	slot = binary.LittleEndian.AppendUint16(slot, uint16(len(text)))
	slot = append(append(slot, owner...), text...)
	binary.LittleEndian.PutUint32(slot, crc32.ChecksumIEEE(slot[4:]))
	return slot
}

func parseSlot(slot []byte) (owner string, id uint64, text []byte, ok bool) {
	if len(slot) < slotHeaderBytes {
		return "", 0, nil, false
	}
	begin := slotHeaderBytes + int(binary.LittleEndian.Uint16(slot[12:]))
	end := begin + int(binary.LittleEndian.Uint16(slot[14:]))
	if end > len(slot) || binary.LittleEndian.Uint32(slot) != crc32.ChecksumIEEE(slot[4:end]) {
		return "", 0, nil, false
	}
	return string(slot[slotHeaderBytes:begin]), binary.LittleEndian.Uint64(slot[4:]), slot[begin:end], true
}

// Descriptor is for [OpenTable] in the next daemon. It stays the table's.
func (t *Table) Descriptor() int { return int(t.file.Fd()) }

// Close leaves the records as they are.
func (t *Table) Close() error { return t.file.Close() }

// DropUnclaimed removes the records of earlier daemons whose owners have not asked for their sections.
func (t *Table) DropUnclaimed() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, records := range t.earlier {
		for _, r := range records {
			t.releaseLocked(r.slot)
		}
	}
	clear(t.earlier)
}

func (t *Table) releaseLocked(slot int64) {
	_, _ = t.file.WriteAt(make([]byte, slotHeaderBytes), slot*slotBytes) // the page exists, so nothing can be short
	t.free = append(t.free, slot)
}

// A Section is the records of one owner. Its methods may be called concurrently. The nil Section keeps nothing.
type Section struct {
	table *Table

	// Under table.mu.
	owner   string
	records map[uint64]storedRecord
}

// Section returns the section of an owner, with the records that earlier daemons have left in it.
func (t *Table) Section(owner string) *Section {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s := &Section{table: t, owner: owner, records: map[uint64]storedRecord{}}
	maps.Copy(s.records, t.earlier[owner])
	delete(t.earlier, owner)
	return s
}

// All returns the records by their ids.
func (s *Section) All() map[uint64][]byte {
	if s == nil {
		return nil
	}
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	all := make(map[uint64][]byte, len(s.records))
	for id, r := range s.records {
		all[id] = r.text
	}
	return all
}

// Put adds or replaces a record. One that is too long, or for which there is no room, is removed instead.
func (s *Section) Put(id uint64, text []byte) {
	if s != nil {
		s.table.mu.Lock()
		defer s.table.mu.Unlock()
		s.putLocked(id, text)
	}
}

func (s *Section) putLocked(id uint64, text []byte) {
	t := s.table
	r, known := s.records[id]
	switch last := len(t.free) - 1; {
	case known:
	case last >= 0:
		r.slot, t.free = t.free[last], t.free[:last]
	case t.slots < MaxRecords:
		r.slot = t.slots
		t.slots++
	default:
		return
	}
	s.records[id] = storedRecord{r.slot, text}
	if slot := formatSlot(s.owner, id, text); len(slot) > slotBytes {
		s.removeLocked(id)
	} else if _, err := t.file.WriteAt(slot, r.slot*slotBytes); err != nil {
		s.removeLocked(id)
	}
}

// Remove removes a record, if it is there.
func (s *Section) Remove(id uint64) {
	if s != nil {
		s.table.mu.Lock()
		defer s.table.mu.Unlock()
		s.removeLocked(id)
	}
}

func (s *Section) removeLocked(id uint64) {
	if r, ok := s.records[id]; ok {
		delete(s.records, id)
		s.table.releaseLocked(r.slot)
	}
}

// Clear removes all records.
func (s *Section) Clear() {
	for id := range s.All() {
		s.Remove(id)
	}
}

// SetOwner gives the records to another owner.
func (s *Section) SetOwner(owner string) {
	if s == nil {
		return
	}
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	if s.owner != owner {
		s.owner = owner
		for id, r := range s.records {
			s.putLocked(id, r.text)
		}
	}
}
