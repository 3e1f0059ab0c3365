package block

import (
	"cmp"
	"errors"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// gapBatch is how many gaps are freed before a checkpoint or Close gets its turn.
const gapBatch = 64

// A gap is a range of pages of a segment in which INDEX has no record.
//
// A deletion leaves the first page of a record, which says that it is deleted to anyone who opens the store without
// the journal. Once INDEX no longer lists the record and has taken its place in, nobody looks there again.
type gap struct{ segment, from, to uint32 }

// unfreed is the work that a new INDEX leaves: first its content, and then the gaps that were found in that.
type unfreed struct {
	index *index
	ends  segmentEnds
	gaps  []gap
}

// freeGaps gives some gaps back to the filesystem, and tells whether more are left.
func (s *Store) freeGaps() bool {
	s.checkpointMu.Lock()
	defer s.checkpointMu.Unlock()
	u := &s.unfreed
	if u.index != nil {
		*u = unfreed{gaps: findGaps(u.index, u.ends)}
	}
	for range gapBatch {
		if len(u.gaps) == 0 || s.failure() != nil {
			*u = unfreed{}
			return false
		}
		if err := s.freeGap(u.gaps[0]); err != nil && !errors.Is(err, os.ErrClosed) {
			s.cfg.Log.Warn("cannot free the space of deleted blocks", "dir", s.cfg.Dir, "err", err)
			*u = unfreed{} // the next INDEX has the same gaps
			return false
		}
		u.gaps = u.gaps[1:]
	}
	return true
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

func (s *Store) freeGap(g gap) error {
	s.mu.Lock()
	seg := s.segments[g.segment]
	s.mu.Unlock()
	from, to := int64(g.from)*align, int64(g.to)*align
	if seg == nil || seg.f.nextData(from, to) == to {
		return nil
	}
	return seg.f.punch(from, to-from)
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
