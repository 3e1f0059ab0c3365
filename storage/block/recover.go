package block

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
)

const (
	identityName  = "IDENTITY"
	identityBytes = 24
	identityMagic = 0x4449424344 // "DCBID"

	// This takes its place in a store that has had a compressed record.
	identityCompressed = 0x324449424344 // "DCBID2"
)

func putMagic(b []byte, m uint32) { binary.LittleEndian.PutUint32(b, m) }

// load brings the store up: identity, checkpoint, boot counter, scan.
func (s *Store) load() error {
	if err := s.readIdentity(); err != nil {
		return err
	}
	if err := s.loadCheckpoint(); err != nil {
		return err
	}
	if err := s.countBoot(); diskKind(err) == dc.NoSpace && s.cfg.further && s.boot > 1 {
		s.boot-- // a full disk must open, so that blocks can be read and deleted; this continues the last opening
	} else if err != nil {
		return err
	}
	if s.journal.offset > 0 {
		_ = s.appendJournal(nil, nil) // a full disk must open; without this the next opening scans more
	}
	names, err := s.segmentFiles()
	if err != nil {
		return err
	}
	for _, name := range names {
		var n uint32
		name = filepath.Base(name)
		if _, err := fmt.Sscanf(name, "seg-%08d", &n); err != nil || name != segmentName(n) {
			continue
		}
		s.active = &segment{number: n, f: s.files.segment(n), end: s.storedEnds[n], writing: map[int64]bool{}}
		s.segments[n], s.lastSegment = s.active, n
		if err := s.scan(s.active); err != nil {
			return err
		}
	}
	for n := range s.storedEnds { // a new segment must not be taken for one whose file was lost
		s.lastSegment = max(s.lastSegment, n)
	}
	if s.active != nil {
		if _, err := s.active.f.acquire(0); err != nil {
			return err
		}
		s.unsynced = []*segment{s.active}
	}
	return s.takeStock()
}

// segmentFiles lists the paths of the segments in order.
func (s *Store) segmentFiles() (paths []string, err error) {
	entries, err := os.ReadDir(s.cfg.Dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "seg-") {
			paths = append(paths, filepath.Join(s.cfg.Dir, e.Name()))
		}
	}
	return paths, err
}

// readIdentity reads the salt and the count of openings, or makes a salt for a new store.
func (s *Store) readIdentity() error {
	path := filepath.Join(s.cfg.Dir, identityName)
	b, err := os.ReadFile(path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		if old, _ := s.segmentFiles(); len(old) > 0 {
			return fmt.Errorf("%s is missing, but %d segments exist: put the file back, or move the segments away",
				path, len(old))
		}
		var salt [8]byte
		_, _ = rand.Read(salt[:])
		s.salt = binary.LittleEndian.Uint64(salt[:])
	case err != nil:
		return err
	case len(b) != identityBytes || crc32.Checksum(b[:20], castagnoli) != binary.LittleEndian.Uint32(b[20:]):
		return fmt.Errorf("%s is damaged", path)
	case !slices.Contains([]uint64{identityMagic, identityCompressed, identityFinalized},
		binary.LittleEndian.Uint64(b)):
		return fmt.Errorf("%s was written by a later version of dcd: run that version", path)
	default:
		s.salt, s.boot = binary.LittleEndian.Uint64(b[8:]), binary.LittleEndian.Uint32(b[16:])
		s.marked.Store(binary.LittleEndian.Uint64(b) != identityMagic)
		s.finalized = binary.LittleEndian.Uint64(b) == identityFinalized
	}
	return nil
}

// countBoot counts this opening, durably, before any id is given out or any segment changes.
func (s *Store) countBoot() error {
	s.boot++
	// A store that is restored from an old copy repeats the count, so the sequence starts at a random number.
	var start [8]byte
	_, _ = rand.Read(start[:])
	s.seq.Store(binary.LittleEndian.Uint64(start[:]) >> 1)
	switch {
	case s.finalized:
		return s.writeIdentity(identityFinalized)
	case s.marked.Load():
		return s.writeIdentity(identityCompressed)
	}
	return s.writeIdentity(identityMagic)
}

// markCompressed tells whether a compressed record may be written. Before the first it changes the identity, so that earlier versions refuse the store:
// they would take such records for torn ones, and cut them off.
func (s *Store) markCompressed() bool {
	s.markMu.Lock()
	defer s.markMu.Unlock()
	if !s.marked.Load() {
		s.marked.Store(s.writeIdentity(identityCompressed) == nil) // else the block is stored as it is
	}
	return s.marked.Load()
}

func (s *Store) writeIdentity(magic uint64) error {
	out := binary.LittleEndian.AppendUint64(nil, magic)
	out = binary.LittleEndian.AppendUint64(out, s.salt)
	out = binary.LittleEndian.AppendUint32(out, s.boot)
	out = binary.LittleEndian.AppendUint32(out, crc32.Checksum(out, castagnoli))
	return fsync.WriteFile(filepath.Join(s.cfg.Dir, identityName), out)
}

// scan takes in the records from seg.end on, verifying their data, makes them durable, and leaves end after the last of them.
func (s *Store) scan(seg *segment) error {
	st, err := s.files.dir.Stat(seg.f.name)
	if err != nil || st.Size() <= seg.end {
		return err
	}
	f, err := seg.f.acquire(0)
	if err != nil {
		return err
	}
	defer seg.f.release()
	// After a failed sync, the kernel can keep pages as clean that never reached the disk.
	_ = onFile(f, func(fd int) error { return unix.Fadvise(fd, seg.end, 0, unix.FADV_DONTNEED) }) // only advice
	head := make([]byte, align)
	last := seg.end
	for at := seg.end; at < st.Size(); {
		n, err := seg.f.ReadAt(head, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		h, ok := decodeHeader(head[:n], s.salt, seg.number, at)
		if !ok { // torn, or a write that never happened: the next record starts at some later page
			at = seg.f.nextData(at+align, st.Size())
			continue
		}
		next := at + h.room()
		if h.magic == magicLive {
			whole, err := seg.isWhole(&h)
			if err != nil {
				return err
			}
			if !whole {
				at += align
				continue
			}
			s.changeLocked(entry{h.id, h.place()})
		}
		at, last = next, next
	}
	if last < st.Size() {
		if err := f.Truncate(last); err != nil {
			return err
		}
	}
	if last > seg.end { // what a killed daemon wrote may be in the page cache only, and no Sync would know of it
		if err := onFile(f, s.cfg.fdatasync); err != nil {
			return fmt.Errorf("fdatasync of %s: %w", seg.f.Name(), err)
		}
	}
	seg.end = last
	return nil
}

// isWhole tells whether a record has the data that was put; an error is the disk's.
func (seg *segment) isWhole(h *header) (bool, error) {
	data := Borrow(int(h.bytes))
	defer GiveBack(data)
	err := seg.readVerified(h, 0, *data)
	if errors.Is(err, io.EOF) || errors.Is(err, errUnit) || errors.Is(err, errSums) {
		return false, nil
	}
	return err == nil, err
}

// takeStock counts what the index holds and removes sealed segments that hold nothing.
func (s *Store) takeStock() error {
	var gone []entry
	for e := range s.index.all() {
		seg := s.segments[e.segment]
		if seg == nil {
			gone = append(gone, entry{id: e.id}) // its segment was emptied and removed after the checkpoint
			continue
		}
		seg.blocks++
		seg.end = max(seg.end, e.offset()+e.room()) // the scan may have cut off a damaged record that is listed
		s.bytes += e.room()
	}
	for _, e := range gone {
		s.index.apply(e) // not journaled, so that the blocks of a file that was only away for a while are found again
	}
	for _, seg := range s.segments {
		if s.retireLocked(seg) {
			if err := seg.f.remove(); err != nil {
				return err
			}
		}
	}
	return nil
}
