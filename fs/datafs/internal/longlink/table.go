package longlink

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"strings"
	"sync"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/internal/notifier"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// The table is a file that outlives the daemon, but not a reboot, and so is never synced. It has a header with the boot
// id, and then slots. A slot is written before its name is promised, and stays until it is used again: a name too many
// costs the next daemon one notification.
const (
	magic       = "dc long entries 1\n"
	headerBytes = 64
	// A slot has the connection, the directory and the inode, then the length of the name and the name.
	nameAt    = 3*8 + 1
	slotBytes = nameAt + dc.MaxNameBytes

	// maxPromised is how many long entries a node has at most. Its cache of leases holds as many inodes.
	maxPromised = 65_536
	growSlots   = 256
	// spareSlots are kept for renames, so that those work on a full disk.
	spareSlots = 128
)

var (
	order   = binary.LittleEndian
	errFull = errors.New("the table of long entries is full")
)

// A table is safe for concurrent use.
type table struct {
	path   string
	header []byte

	growing sync.Mutex // held across I/O, as is no other lock
	closed  bool

	mu    sync.Mutex
	file  *os.File // nil until there is a slot
	slots int
	free  []kernelcache.Slot
}

// openTable returns the table at path, and the records that were left in it during the same boot, by connection.
func openTable(path, boot string) (*table, map[uint64][]kernelcache.Record, error) {
	content, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, nil, err
	}
	t, left := &table{path: path, header: make([]byte, headerBytes)}, map[uint64][]kernelcache.Record{}
	copy(t.header, magic+boot)
	rest, current := bytes.CutPrefix(content, t.header)
	if !current {
		return t, left, nil
	}
	if t.file, err = os.OpenFile(path, os.O_WRONLY, 0); err != nil {
		return nil, nil, err
	}
	for ; len(rest) >= slotBytes && t.slots < notifier.MaxSlots; rest = rest[slotBytes:] {
		t.slots++
		r := kernelcache.Record{Ino: file.Ino(order.Uint64(rest[16:])), Slot: kernelcache.Slot(t.slots)}
		r.Dir, r.Name = file.Ino(order.Uint64(rest[8:])), string(rest[nameAt:][:rest[nameAt-1]])
		// A daemon that was killed in the middle of a write had not promised that name.
		if connection := order.Uint64(rest); r.Dir != 0 && r.Name != "" && !strings.ContainsAny(r.Name, "/\x00") {
			left[connection] = append(left[connection], r)
		} else {
			t.free = append(t.free, r.Slot)
		}
	}
	return t, left, nil
}

func offsetOf(slot kernelcache.Slot) int64 { return headerBytes + int64(slot-1)*slotBytes }

// put writes a record to a free slot.
func (t *table) put(connection uint64, p kernelcache.Place, ino file.Ino, forPromise bool) (kernelcache.Slot, error) {
	slot, to, err := t.take(forPromise)
	for err == nil && slot == 0 {
		if err = t.grow(); err == nil {
			slot, to, err = t.take(forPromise)
		}
	}
	if err != nil {
		return 0, err
	}
	b := order.AppendUint64(order.AppendUint64(make([]byte, 0, nameAt+len(p.Name)), connection), uint64(p.Dir))
	b = append(append(order.AppendUint64(b, uint64(ino)), byte(len(p.Name))), p.Name...)
	if _, err := to.WriteAt(b, offsetOf(slot)); err != nil {
		t.release(slot)
		return 0, err
	}
	return slot, nil
}

// take returns no slot and no error if the file must grow first.
func (t *table) take(forPromise bool) (kernelcache.Slot, *os.File, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	spare := 0
	if forPromise {
		spare = spareSlots
	}
	switch {
	case forPromise && t.slots-len(t.free) >= maxPromised:
		return 0, nil, errFull
	case len(t.free) <= spare:
		return 0, nil, nil
	}
	slot := t.free[len(t.free)-1]
	t.free = t.free[:len(t.free)-1]
	return slot, t.file, nil
}

func (t *table) grow() (err error) {
	t.growing.Lock()
	defer t.growing.Unlock()
	t.mu.Lock()
	to, slots, free := t.file, t.slots, len(t.free)
	t.mu.Unlock()
	switch {
	case t.closed:
		return os.ErrClosed
	case free > spareSlots:
		return nil
	case slots+growSlots > notifier.MaxSlots:
		return errFull
	case to == nil:
		if to, err = t.create(); err != nil {
			return err
		}
	}
	_, err = to.WriteAt(make([]byte, growSlots*slotBytes), offsetOf(kernelcache.Slot(slots+1)))
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.file = to; err != nil {
		return err
	}
	t.slots += growSlots
	for slot := t.slots; slot > slots; slot-- {
		t.free = append(t.free, kernelcache.Slot(slot))
	}
	return nil
}

func (t *table) create() (*os.File, error) {
	created, err := os.OpenFile(t.path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err := created.WriteAt(t.header, 0); err != nil {
		return nil, errors.Join(err, created.Close())
	}
	return created, nil
}

func (t *table) release(slots ...kernelcache.Slot) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, slot := range slots {
		if slot != 0 {
			t.free = append(t.free, slot)
		}
	}
}

// close removes the file unless a slot is in use.
func (t *table) close() (err error) {
	t.growing.Lock()
	defer t.growing.Unlock()
	t.mu.Lock()
	from, unused := t.file, len(t.free) == t.slots
	t.mu.Unlock()
	if t.closed || from == nil {
		t.closed = true
		return nil
	}
	if t.closed = true; unused {
		err = os.Remove(t.path)
	}
	return errors.Join(err, from.Close())
}
