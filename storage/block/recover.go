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

	"missingos/srv/dc/file"
	"missingos/srv/dc/fsync"
)

const (
	identityName   = "IDENTITY"
	identityBytes  = 24
	identityMagic  = 0x4449424344 // "DCBID"
	checkpointName = "INDEX"
	checkpointMark = 0x58494344 // "DCIX"

	// These take their place in a store that has had a compressed record.
	identityCompressed   = 0x324449424344 // "DCBID2"
	checkpointCompressed = 0x32494344     // "DCI2": each block's entry ends with shape.compressed
)

func putMagic(b []byte, m uint32) { binary.LittleEndian.PutUint32(b, m) }

// load brings the store up: identity and boot counter, checkpoint, scan.
func (s *Store) load() error {
	if err := os.MkdirAll(s.cfg.Dir, 0o700); err != nil {
		return err
	}
	if err := s.loadIdentity(); err != nil {
		return err
	}
	taken, err := s.loadCheckpoint()
	if err != nil {
		s.cfg.Log.Warn("block checkpoint is unusable: scanning everything", "dir", s.cfg.Dir, "err", err)
		clear(s.index)
		taken = nil
	}
	names, err := s.segmentFiles()
	if err != nil {
		return err
	}
	for _, name := range names {
		var n uint32
		if _, err := fmt.Sscanf(filepath.Base(name), "seg-%08d", &n); err != nil {
			continue
		}
		f, err := os.OpenFile(name, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		s.active = &segment{number: n, f: f, end: taken[n], writing: map[int64]bool{}}
		s.segments[n] = s.active
		if err := s.scan(s.active); err != nil {
			return err
		}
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

// loadIdentity reads the salt and counts this opening, durably, before any id is given out.
func (s *Store) loadIdentity() error {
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
	st, err := seg.f.Stat()
	if err != nil {
		return err
	}
	// After a failed sync, the kernel can keep pages as clean that never reached the disk.
	_ = onFile(seg.f, func(fd int) error { return unix.Fadvise(fd, seg.end, 0, unix.FADV_DONTNEED) }) // only advice
	head := make([]byte, align)
	last := seg.end
	for at := seg.end; at < st.Size(); {
		n, err := seg.f.ReadAt(head, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		h, ok := decodeHeader(head[:n], s.salt, seg.number, at)
		if !ok { // torn, or a write that never happened: the next record starts at some later page
			at += align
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
			s.index[h.id] = h.place()
		}
		at, last = next, next
	}
	if last < st.Size() {
		if err := seg.f.Truncate(last); err != nil {
			return err
		}
	}
	if last > seg.end { // what a killed daemon wrote may be in the page cache only, and no Sync would know of it
		if err := onFile(seg.f, s.cfg.fdatasync); err != nil {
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
	for id, p := range s.index {
		seg := s.segments[p.segment]
		if seg == nil {
			delete(s.index, id) // its segment was emptied and removed after the checkpoint
			continue
		}
		seg.live += p.room()
		s.bytes += p.room()
	}
	for n, seg := range s.segments {
		if seg.live > 0 || seg == s.active {
			continue
		}
		delete(s.segments, n)
		if err := errors.Join(os.Remove(seg.f.Name()), seg.f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// checkpoint writes the index as of now, so that the next Open scans only what comes after. Everything in it is synced first.
func (s *Store) checkpoint() error {
	s.mu.Lock()
	mark := uint32(checkpointMark)
	if s.marked.Load() {
		mark = checkpointCompressed
	}
	b := binary.LittleEndian.AppendUint32(nil, mark)
	b = binary.LittleEndian.AppendUint64(b, s.salt)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(s.segments)))
	for n, seg := range s.segments {
		end := seg.end
		for at := range seg.writing {
			end = min(end, at)
		}
		b = binary.LittleEndian.AppendUint32(b, n)
		b = binary.LittleEndian.AppendUint64(b, uint64(end))
	}
	b = binary.LittleEndian.AppendUint64(b, uint64(len(s.index)))
	for id, p := range s.index {
		b = id.Append(b)
		b = binary.LittleEndian.AppendUint32(b, p.segment)
		b = binary.LittleEndian.AppendUint32(b, p.page)
		b = binary.LittleEndian.AppendUint32(b, p.bytes)
		if mark == checkpointCompressed {
			b = binary.LittleEndian.AppendUint32(b, p.compressed)
		}
	}
	s.since = 0
	s.mu.Unlock()
	if err := s.Sync(); err != nil {
		return err
	}
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	return fsync.WriteFile(filepath.Join(s.cfg.Dir, checkpointName), b)
}

// loadCheckpoint fills the index and tells how far each segment has been taken in. Without a checkpoint it does nothing.
func (s *Store) loadCheckpoint() (map[uint32]int64, error) {
	b, err := os.ReadFile(filepath.Join(s.cfg.Dir, checkpointName))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if len(b) < 28 || crc32.Checksum(b[:len(b)-4], castagnoli) != binary.LittleEndian.Uint32(b[len(b)-4:]) {
		return nil, errors.New("its checksum does not match")
	}
	mark := binary.LittleEndian.Uint32(b)
	if mark != checkpointMark && mark != checkpointCompressed || binary.LittleEndian.Uint64(b[4:]) != s.salt {
		return nil, errors.New("it belongs to another store")
	}
	taken := map[uint32]int64{}
	n := binary.LittleEndian.Uint32(b[12:])
	b = b[16:]
	for range n {
		taken[binary.LittleEndian.Uint32(b)] = int64(binary.LittleEndian.Uint64(b[4:]))
		b = b[12:]
	}
	blocks := binary.LittleEndian.Uint64(b)
	b = b[8:]
	for range blocks {
		id, _ := file.ParseBlockID(b[:file.BlockIDBytes])
		p := place{binary.LittleEndian.Uint32(b[16:]), binary.LittleEndian.Uint32(b[20:]), shape{bytes: binary.LittleEndian.Uint32(b[24:])}}
		if b = b[28:]; mark == checkpointCompressed {
			p.compressed, b = binary.LittleEndian.Uint32(b), b[4:]
		}
		s.index[id] = p
	}
	return taken, nil
}
