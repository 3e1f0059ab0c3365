package block

import (
	"errors"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const maxDecoded = 64 // units kept of compressed records

var (
	errHeader = errors.New("the header is damaged")
	errSums   = errors.New("the checksum does not match")
)

// Read copies bytes of a block from off on into dst and verifies them. It gives less than len(dst) only at the block's end.
// dc.NotFound if the block is not here, dc.Corrupt if the disk gave other bytes than were put.
func (s *Store) Read(id file.BlockID, off int64, dst []byte) (int, error) {
	n, _, err := s.read(id, off, dst, true)
	return n, err
}

// ReadSummed is [Store.Read] for a reader elsewhere, who must verify the bytes by the checksums that come with them. For whole units of
// file.ChecksumBytes those are the writer's, and nothing has been verified here.
func (s *Store) ReadSummed(id file.BlockID, off int64, dst []byte) (int, file.Sums, error) {
	n, sums, err := s.read(id, off, dst, false)
	if err == nil && sums == nil {
		sums = file.Sum(off, dst[:n])
	}
	return n, sums, err
}

// read gives checksums if it has left verifying to the caller.
func (s *Store) read(id file.BlockID, off int64, dst []byte, verify bool) (int, file.Sums, error) {
	const op = "block.read"
	p, seg := s.find(id)
	for seg != nil {
		n, sums, err := s.readAt(id, p, seg, off, dst, verify)
		// A record leaves the index before it is erased: if it is still there, what was read is no hole.
		now, again := s.find(id)
		switch {
		case again == nil || now != p: // deleted or replaced meanwhile
			p, seg = now, again
		case outOfDescriptors(err):
			return 0, nil, dc.Errorf(dc.Unavailable, op, id.String(), "node %s: %v", s.cfg.Node, err)
		case err != nil:
			return 0, nil, dc.Errorf(dc.Corrupt, op, id.String(), "node %s: %d bytes from %d on: %v", s.cfg.Node, len(dst), off, err)
		default:
			return n, sums, nil
		}
	}
	return 0, nil, dc.Errorf(dc.NotFound, op, id.String(), "node %s does not hold the block", s.cfg.Node)
}

func (s *Store) readAt(id file.BlockID, p place, seg *segment, off int64, dst []byte, verify bool) (int, file.Sums, error) {
	if off < 0 || off >= int64(p.bytes) || len(dst) == 0 {
		return 0, nil, nil
	}
	dst = dst[:min(int64(len(dst)), int64(p.bytes)-off)]
	if p.compressed > 0 && len(dst) < min(unitBytes, int(p.bytes)) {
		return len(dst), nil, s.readDecoded(id, p, seg, off, dst)
	}
	h, err := s.header(id, p, seg)
	if err != nil {
		return 0, nil, err
	}
	from, to := off/unitBytes*unitBytes, min(int64(p.bytes), unitsOf(off+int64(len(dst)))*unitBytes)
	if to-from == int64(len(dst)) {
		if !verify {
			return len(dst), h.sumsOf(off, len(dst)), seg.readUnits(&h, off, dst)
		}
		return len(dst), nil, seg.readVerified(&h, off, dst)
	}
	units := Borrow(int(to - from))
	defer GiveBack(units)
	if err := seg.readVerified(&h, from, *units); err != nil {
		return 0, nil, err
	}
	return copy(dst, (*units)[off-from:]), nil, nil
}

// A decoded is a unit of a compressed record that was read lately. Programs read a few KiB at a time, and decoding takes longer than all else of such a read.
type decoded struct {
	mu   sync.Mutex
	of   place // which is never given to another record; zero: none
	from int64
	data []byte // verified
}

// readDecoded fills dst from off on by way of the units that are kept.
func (s *Store) readDecoded(id file.BlockID, p place, seg *segment, off int64, dst []byte) error {
	for len(dst) > 0 {
		d, from := &s.decoded[(int64(p.page)*31+off/unitBytes)%maxDecoded], off/unitBytes*unitBytes
		d.mu.Lock()
		err := d.loadLocked(s, id, p, seg, from)
		if err == nil {
			n := copy(dst, d.data[off-from:])
			dst, off = dst[n:], off+int64(n)
		}
		if d.mu.Unlock(); err != nil {
			return err
		}
	}
	return nil
}

func (d *decoded) loadLocked(s *Store, id file.BlockID, p place, seg *segment, from int64) error {
	if d.of == p && d.from == from {
		return nil
	}
	d.of, d.data = place{}, slices.Grow(d.data[:0], unitBytes)[:min(unitBytes, int64(p.bytes)-from)]
	h, err := s.header(id, p, seg)
	if err == nil {
		err = seg.readVerified(&h, from, d.data)
	}
	if err == nil {
		d.of, d.from = p, from
	}
	return err
}

// header reads that of a block's record.
func (s *Store) header(id file.BlockID, p place, seg *segment) (header, error) {
	head := make([]byte, p.dataOffset())
	if _, err := seg.f.ReadAt(head, p.offset()); err != nil {
		return header{}, err
	}
	h, ok := decodeHeader(head, s.salt, p.segment, p.offset())
	if ok && h.magic == magicDead { // deleted after the checkpoint that still lists it
		s.forget(id, p)
	}
	if !ok || h.magic != magicLive || h.id != id || h.shape != p.shape {
		return h, errHeader
	}
	return h, nil
}

// readVerified fills dst with whole units of a record's block from off on.
func (seg *segment) readVerified(h *header, off int64, dst []byte) error {
	if err := seg.readUnits(h, off, dst); err != nil {
		return err
	}
	if !h.sumsOf(off, len(dst)).Match(off, dst) {
		return errSums
	}
	return nil
}

// ReadAhead has the disk begin to read n bytes of a block from off on, if it is here; of a compressed one, all. The kernel cannot tell by itself
// what comes next: the blocks of a file lie between those of others, and not in order.
func (s *Store) ReadAhead(id file.BlockID, off, n int64) {
	p, seg := s.find(id)
	if p.compressed > 0 {
		off, n = 0, p.dataBytes()
	}
	if n = min(n, p.dataBytes()-off); seg == nil || off < 0 || n <= 0 {
		return
	}
	from, to := p.offset()+p.dataOffset()+off, p.offset()+p.dataOffset()+off+n
	if off == 0 {
		from = p.offset()
	}
	_ = seg.f.control(func(fd int) error { return unix.Fadvise(fd, from, to-from, unix.FADV_WILLNEED) }) // only advice
}
