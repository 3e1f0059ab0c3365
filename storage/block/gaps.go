package block

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sort"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/unattended"
)

// gapBatch is how many gaps are freed before a checkpoint or Close gets its turn.
const gapBatch = 64

// A gap is a range of pages of a segment in which INDEX has no record.
//
// A deletion leaves the first page of a record, which says that it is deleted to anyone who opens the store without
// the journal. Once INDEX no longer lists the record and has taken its place in, nobody looks there again.
type gap struct{ segment, from, to uint32 }

func (g gap) offsets() (from, to int64) { return int64(g.from) * align, int64(g.to) * align }

// unfreed is the work that a new INDEX leaves: first its content, and then the gaps that were found in that.
type unfreed struct {
	index *index
	ends  segmentEnds
	gaps  []gap // those of a segment are together

	segment *segment // whose turn it is
	filled  []gap    // its gaps that have yet to be punched
}

// freeGaps gives some gaps back to the filesystem, and tells whether more are left.
func (s *Store) freeGaps() bool {
	s.checkpointMu.Lock()
	defer s.checkpointMu.Unlock()
	u := &s.unfreed
	if u.index != nil {
		*u = unfreed{gaps: findGaps(u.index, u.ends)}
	}
	if len(u.gaps)+len(u.filled) == 0 || s.failure() != nil {
		*u = unfreed{}
		return false
	}
	if len(u.filled) == 0 {
		s.findFilledGaps(u)
	}
	for range min(gapBatch, len(u.filled)) {
		g := u.filled[0]
		from, to := g.offsets()
		err := u.segment.f.punch(from, to-from)
		if errors.Is(err, os.ErrClosed) {
			err = nil
		}
		unattended.Blocks.Report(context.Background(), s.cfg.Log, "free the space of deleted blocks in "+s.cfg.Dir, err)
		if err != nil {
			s.cfg.Log.Warn("cannot free the space of deleted blocks", "dir", s.cfg.Dir, "err", err)
			*u = unfreed{} // the next INDEX has the same gaps
			return false
		}
		u.filled, u.segment.punched = u.filled[1:], append(u.segment.punched, g)
	}
	return true
}

// findFilledGaps goes on to the next segment, and seeks in all its gaps before any is punched: ZFS syncs its pool for
// each seek in a changed file. A gap is not punched twice, although one within a record of ZFS never becomes a hole.
func (s *Store) findFilledGaps(u *unfreed) {
	number := u.gaps[0].segment
	count := sort.Search(len(u.gaps), func(i int) bool { return u.gaps[i].segment != number })
	s.mu.Lock()
	seg, gaps := s.segments[number], u.gaps[:count]
	s.mu.Unlock()
	u.segment, u.gaps = seg, u.gaps[count:]
	if seg == nil {
		return
	}
	punched := make(map[gap]bool, len(seg.punched))
	for _, g := range seg.punched {
		punched[g] = true
	}
	seg.punched = nil
	for _, g := range gaps {
		switch from, to := g.offsets(); {
		case seg.f.nextData(from, to) == to:
		case punched[g]:
			seg.punched = append(seg.punched, g)
		default:
			u.filled = append(u.filled, g)
		}
	}
}

// findGaps leaves out the end of the highest segment. An older release that cannot read INDEX would cut a hole there
// off, and write records where INDEX says that there are none.
func findGaps(x *index, ends segmentEnds) (gaps []gap) {
	type pages struct{ from, to uint32 }
	records := make(map[uint32][]pages, len(ends))
	for e := range x.all() {
		records[e.segment] = append(records[e.segment], pages{e.page, e.page + uint32(e.room()/align)})
	}
	var highest uint32
	for n := range ends {
		highest = max(highest, n)
	}
	for n, end := range ends {
		at, last := uint32(0), uint32(end/align)
		slices.SortFunc(records[n], func(a, b pages) int { return cmp.Compare(a.from, b.from) })
		for _, r := range append(records[n], pages{last, last}) {
			if to := min(r.from, last); at < to && (n != highest || to < last) {
				gaps = append(gaps, gap{n, at, to})
			}
			at = max(at, r.to)
		}
	}
	return gaps
}

// nextData returns the first page in a range that may be no hole, or the end of the range.
func (f *segmentFile) nextData(from, to int64) int64 {
	var at int64
	err := f.control(func(fd int) (err error) {
		at, err = unix.Seek(fd, from, unix.SEEK_DATA)
		return err
	})
	switch {
	case errors.Is(err, unix.ENXIO):
		return to
	case err != nil:
		return from
	}
	return min(max(from, at/align*align), to)
}

// punch makes a hole, if the filesystem can.
func (f *segmentFile) punch(offset, bytes int64) error {
	err := f.control(func(fd int) error {
		return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, bytes)
	})
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return os.NewSyscallError("punch hole", err)
}
