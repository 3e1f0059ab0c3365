// Package marks keeps a table of small records that outlives a crash of the daemon, but not a reboot.
//
// A daemon puts a mark into the table before it acknowledges something that it holds only in memory, and removes the
// mark when that is safe. The next daemon thus knows what was lost. The file is never synced, because no program that
// could rely on a lost write survives a reboot. Each change is one write to space that is already allocated, so it is
// atomic when the process is killed, and works on a full disk.
//
// The table's lock is taken last.
package marks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"sync"
)

// A Mark is one record. The caller gives its fields their meaning, except that Kind 0 is an unused slot.
type Mark struct {
	Kind, Flags   uint16
	Task, Attempt uint32
	Seconds       uint32
	Job, Value    uint64
}

// A Slot is the place of a mark. Zero is none.
type Slot uint32

const (
	markBytes   = 32
	headerBytes = 2 * markBytes // the boot id
	growSlots   = 2048
)

// Table is safe for concurrent use. A nil Table stores nothing.
type Table struct {
	header []byte

	mu    sync.Mutex
	path  string   // empty once closed
	file  *os.File // nil until there is a slot, and then unchanged
	slots Slot
	free  []Slot
}

// Open gives the table at path, and the marks that were left in it during the same boot. It fails only if those cannot
// be read. If there is no room for the file, Put fails until there is.
func Open(path, boot string) (*Table, map[Slot]Mark, error) {
	content, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, nil, err
	}
	t, left := &Table{path: path, header: make([]byte, headerBytes)}, map[Slot]Mark{}
	copy(t.header, boot)
	rest, current := bytes.CutPrefix(content, t.header)
	if !current {
		_ = t.growLocked() // Put tries again
		return t, left, nil
	}
	if t.file, err = os.OpenFile(path, os.O_WRONLY, 0); err != nil {
		return nil, nil, err
	}
	for ; len(rest) >= markBytes; rest = rest[markBytes:] {
		t.slots++
		if m := decode(rest); m.Kind != 0 {
			left[t.slots] = m
		} else {
			t.free = append(t.free, t.slots)
		}
	}
	return t, left, nil
}

// Put stores m in slot, or in a new slot if that is zero. It gives the slot to use from now on, also with an error.
func (t *Table) Put(slot Slot, m Mark) (Slot, error) {
	if t == nil {
		return 0, nil
	}
	if slot != 0 {
		return slot, t.write(slot, m)
	}
	slot, err := t.allocate()
	if err != nil {
		return 0, err
	}
	if err := t.write(slot, m); err != nil {
		t.Remove(slot)
		return 0, err
	}
	return slot, nil
}

// Remove frees a slot. If that cannot be written, the next daemon finds a mark too many, which is the safe mistake.
func (t *Table) Remove(slot Slot) {
	if t == nil || slot == 0 {
		return
	}
	_ = t.write(slot, Mark{})
	t.mu.Lock()
	defer t.mu.Unlock()
	t.free = append(t.free, slot)
}

// Close leaves the marks as they are. Later changes fail.
func (t *Table) Close() error {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.path = ""; t.file == nil {
		return nil
	}
	return t.file.Close()
}

func (t *Table) allocate() (Slot, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.free) == 0 {
		if err := t.growLocked(); err != nil {
			return 0, err
		}
	}
	slot := t.free[len(t.free)-1]
	t.free = t.free[:len(t.free)-1]
	return slot, nil
}

func (t *Table) growLocked() error {
	if t.file == nil {
		file, err := os.OpenFile(t.path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
		if _, err := file.WriteAt(t.header, 0); err != nil {
			return errors.Join(err, file.Close())
		}
		t.file = file
	}
	if _, err := t.file.WriteAt(make([]byte, growSlots*markBytes), offset(t.slots+1)); err != nil {
		return err
	}
	for slot := t.slots + growSlots; slot > t.slots; slot-- {
		t.free = append(t.free, slot)
	}
	t.slots += growSlots
	return nil
}

func offset(slot Slot) int64 { return headerBytes + int64(slot-1)*markBytes }

var order = binary.LittleEndian

func (t *Table) write(slot Slot, m Mark) error {
	b := order.AppendUint16(order.AppendUint16(make([]byte, 0, markBytes), m.Kind), m.Flags)
	b = order.AppendUint32(order.AppendUint32(order.AppendUint32(b, m.Task), m.Attempt), m.Seconds)
	_, err := t.file.WriteAt(order.AppendUint64(order.AppendUint64(b, m.Job), m.Value), offset(slot))
	return err
}

func decode(b []byte) Mark {
	return Mark{
		Kind: order.Uint16(b), Flags: order.Uint16(b[2:]), Task: order.Uint32(b[4:]), Attempt: order.Uint32(b[8:]),
		Seconds: order.Uint32(b[12:]), Job: order.Uint64(b[16:]), Value: order.Uint64(b[24:]),
	}
}
