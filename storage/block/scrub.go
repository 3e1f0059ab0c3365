package block

import (
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

const (
	scrubName      = "SCRUB" // the position at which the scrub goes on, and a checksum
	scrubSaveEvery = time.Minute
	scrubNap       = 50 * time.Millisecond // the shortest pause; shorter ones add up
	scrubBatch     = 1 << 16               // blocks that one pass over the index selects, rounded up to whole segments
)

// A position orders records as they lie on the disk.
type position uint64

func (p place) position() position { return position(p.segment)<<32 | position(p.page) }

func (p position) segment() uint32 { return uint32(p >> 32) }

// Scrub reads every block once, in the order of the disk, at a pace that makes it last for period. It begins about
// where the last call stopped, also before a restart, and wraps around. It calls bad for each damaged block. If that
// fails, it goes on, and returns the first such error at the end.
func (s *Store) Scrub(ctx context.Context, period time.Duration, bad func(file.BlockID) error) error {
	return (&device{home: true, store: s}).scrub(ctx, period, bad)
}

// Scrub is [Store.Scrub] of all working disks at once, so calls of bad can overlap. The loss of a disk is no error.
func (s *Set) Scrub(ctx context.Context, period time.Duration, bad func(file.BlockID) error) error {
	var all errgroup.Group
	for _, k := range s.list() {
		if d := k.working(); d != nil {
			all.Go(func() error {
				if err := d.scrub(ctx, period, bad); d.failure() == nil {
					return err
				}
				return nil
			})
		}
	}
	return all.Wait()
}

// A scrubber is one pass over one disk.
type scrubber struct {
	*device
	bad      func(file.BlockID) error
	perByte  float64       // nanoseconds
	owed     time.Duration // how far it is ahead of its pace
	savedAt  time.Time
	firstErr error // of a block that could not be checked or reported
}

func (d *device) scrub(ctx context.Context, period time.Duration, bad func(file.BlockID) error) error {
	end, bytes := d.store.extent()
	if bytes == 0 {
		return nil
	}
	var start position
	if err := d.do(patientCall, func() error { start = min(end, d.store.loadScrub()); return nil }); err != nil {
		return err
	}
	p := scrubber{device: d, bad: bad, perByte: float64(period) / float64(bytes), savedAt: time.Now()}
	if err := p.verifyRange(ctx, start, end); err != nil {
		return err
	}
	if err := p.verifyRange(ctx, 0, start); err != nil {
		return err
	}
	return p.firstErr
}

func (p *scrubber) verifyRange(ctx context.Context, from, to position) error {
	for from < to {
		var entries []entry
		entries, from = p.store.inDiskOrder(from, to, scrubBatch)
		for _, e := range entries {
			if err := p.verify(ctx, e); err != nil {
				return err
			}
		}
	}
	return nil
}

// verify reads one block, and pauses for the rest of its share of the period.
func (p *scrubber) verify(ctx context.Context, e entry) error {
	began := time.Now()
	err := p.do(patientCall, func() error { return p.store.Verify(e.id) })
	switch {
	case errors.Is(err, dc.NotFound):
		return nil
	case errors.Is(err, dc.Corrupt):
		err = p.bad(e.id)
	case err != nil && p.failure() != nil:
		return err
	}
	p.firstErr = cmp.Or(p.firstErr, err)
	p.owed += time.Duration(p.perByte*float64(e.room())) - time.Since(began)
	if time.Since(p.savedAt)+max(p.owed, 0) >= scrubSaveEvery {
		_ = p.do(patientCall, func() error { return p.store.saveScrub(e.position() + 1) }) // a full disk is scrubbed too
		p.savedAt = time.Now()
	}
	if p.owed >= scrubNap {
		retry.Sleep(ctx, p.owed)
		p.owed = 0
	}
	return ctx.Err()
}

// extent returns the position after the last record, and the bytes of all records.
func (s *Store) extent() (position, int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.active == nil {
		return 0, 0
	}
	return place{segment: s.active.number, page: uint32(s.active.end / align)}.position(), s.bytes
}

// inDiskOrder lists the records of a range as far as the segment in which they number limit, and returns where the rest
// of the range begins.
func (s *Store) inDiskOrder(from, to position, limit int) (entries []entry, rest position) {
	s.mu.Lock()
	x, blocks := s.index.snapshot(), make(map[uint32]int, len(s.segments))
	for n, seg := range s.segments {
		if n >= from.segment() {
			blocks[n] = seg.blocks
		}
	}
	s.mu.Unlock()
	for _, n := range slices.Sorted(maps.Keys(blocks)) {
		if limit -= blocks[n]; limit <= 0 {
			to = min(to, place{segment: n + 1}.position())
			break
		}
	}
	for e := range x.all() {
		if at := e.position(); from <= at && at < to {
			entries = append(entries, e)
		}
	}
	slices.SortFunc(entries, func(a, b entry) int { return cmp.Compare(a.position(), b.position()) })
	return entries, to
}

// saveScrub does not sync: an old or damaged position only has some blocks read sooner than others.
func (s *Store) saveScrub(at position) error {
	f, err := s.files.dir.OpenFile(scrubName, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	b := le.AppendUint64(nil, uint64(at))
	_, err = f.Write(le.AppendUint32(b, crc32.Checksum(b, castagnoli)))
	return errors.Join(err, f.Close())
}

func (s *Store) loadScrub() position {
	b, _ := s.files.dir.ReadFile(scrubName)
	if len(b) < 8+crc32.Size || crc32.Checksum(b[:8], castagnoli) != le.Uint32(b[8:]) {
		return 0
	}
	return position(le.Uint64(b))
}
