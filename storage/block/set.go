package block

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// SetConfig describes the disks of a node.
type SetConfig struct {
	// Config is that of the store in the node's directory. The other disks share all but its Dir, ReserveBytes, Full
	// and Fatal.
	Config
	// Owner names the node. A disk that another owner has used is refused.
	Owner string
	// Disks are added unless the node knows them, which it does from then on.
	Disks []string
	// Allowed says why the other disks may take no blocks yet. Optional.
	Allowed dc.Gate
	// CheckDir says why a directory cannot be a disk. Optional.
	CheckDir func(dir string) error
	// Idle says that no block is to be moved.
	Idle bool
	// OpenWait is how long OpenSet waits for the disks. One that takes longer joins later. Default 10 s.
	OpenWait time.Duration
}

// Owner is the [SetConfig.Owner] of a node.
func Owner(cluster string, node dc.NodeID) string {
	return "node " + node.String() + " of cluster " + cluster
}

// A Set keeps the blocks of a node on all its disks. Its methods do what those of [Store] do. The blocks of a disk that
// is lost are simply not here. It is safe for concurrent use.
type Set struct {
	cfg    SetConfig
	home   *Store
	disks  atomic.Pointer[[]*disk] // the node's own comes first
	losses chan struct{}

	moves    atomic.Uint64 // counts the times that blocks have left a disk for another
	deleteMu sync.Mutex    // orders deletions and the ends of moves
	wake     chan struct{} // of the mover
	damaged  chan file.BlockID
	stop     context.CancelFunc
	done     chan struct{}

	changeMu sync.Mutex // of the list of disks
	removed  []string   // disks that SetConfig.Disks does not bring back
}

// OpenSet opens the store in cfg.Dir, which must work, and those of the other disks, which need not.
func OpenSet(cfg SetConfig) (*Set, error) {
	cfg.OpenWait = cmp.Or(cfg.OpenWait, 10*time.Second)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	home, err := Open(cfg.Config)
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	s := &Set{
		cfg: cfg, home: home, losses: make(chan struct{}, 1), wake: make(chan struct{}, 1),
		damaged: make(chan file.BlockID, file.MaxBad), stop: stop, done: make(chan struct{}),
	}
	err = s.openDisks()
	if cfg.Idle {
		stop()
	}
	go s.move(ctx)
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Close closes all stores. It waits only a few seconds for a disk that hangs, which is no error.
func (s *Set) Close() error {
	s.stop()
	ctx, cancel := context.WithTimeout(context.Background(), closeTicks*tickEvery)
	defer cancel()
	others := s.list()[1:]
	for _, k := range others {
		k.stop()
	}
	for _, k := range others {
		if err := k.close(ctx); err != nil {
			s.cfg.Log.Warn("cannot close a disk", "dir", k.dir, "err", err)
		}
	}
	<-s.done
	return s.home.Close()
}

// Home is the store in the node's directory.
func (s *Set) Home() *Store { return s.home }

// Losses gets a value when blocks have left the node without a deletion, or have come back.
func (s *Set) Losses() <-chan struct{} { return s.losses }

// Damaged gets blocks that cannot be moved off a disk, because they cannot be read.
func (s *Set) Damaged() <-chan file.BlockID { return s.damaged }

// NewID is [Store.NewID].
func (s *Set) NewID() file.BlockID { return s.home.NewID() }

func (s *Set) list() []*disk { return *s.disks.Load() }

// holders finds the disks that have a block. There are several for a while after a move, or when a disk has returned.
func (s *Set) holders(id file.BlockID) (found []*device, size int) {
	for {
		moves := s.moves.Load()
		for _, k := range s.list() {
			if d := k.working(); d != nil {
				if n, ok := d.store.Size(id); ok {
					found, size = append(found, d), n
				}
			}
		}
		// A block can move from a disk that is yet to be asked to one that has been.
		if len(found) > 0 || s.moves.Load() == moves {
			return found, size
		}
	}
}

// Size is [Store.Size].
func (s *Set) Size(id file.BlockID) (int, bool) {
	found, size := s.holders(id)
	return size, len(found) > 0
}

// onHolder calls try for the disks that have a block, until it succeeds.
func (s *Set) onHolder(id file.BlockID, try func(*device) error) error {
	for {
		var first error
		found, _ := s.holders(id)
		for _, d := range found {
			switch err := try(d); {
			case err == nil:
				return nil
			case !errors.Is(err, dc.NotFound) && d.failure() == nil:
				first = cmp.Or(first, err)
			}
		}
		if first != nil {
			return first
		}
		if len(found) == 0 { // else it has just been moved, deleted or lost
			return dc.Errorf(dc.NotFound, "block.read", id.String(), "node %s does not hold the block", s.cfg.Node)
		}
	}
}

// Read is [Store.Read]. dc.Unavailable if the disk is slow.
func (s *Set) Read(id file.BlockID, off int64, dst []byte) (n int, err error) {
	err = s.onHolder(id, func(d *device) (err error) {
		n, _, err = d.read(id, off, dst, true)
		return err
	})
	return n, err
}

// ReadSummed is [Store.ReadSummed].
func (s *Set) ReadSummed(id file.BlockID, off int64, dst []byte) (n int, sums file.Sums, err error) {
	err = s.onHolder(id, func(d *device) (err error) {
		n, sums, err = d.read(id, off, dst, false)
		return err
	})
	if err == nil && sums == nil {
		sums = file.Sum(off, dst[:n])
	}
	return n, sums, err
}

func (d *device) read(id file.BlockID, off int64, dst []byte, verify bool) (int, file.Sums, error) {
	if d.home || len(dst) == 0 {
		return d.store.read(id, off, dst, verify)
	}
	if d.slow(true) {
		return 0, nil, dc.Errorf(dc.Unavailable, "block.read", d.dir, "the disk is slow")
	}
	var n int
	var sums file.Sums
	own := Borrow(min(len(dst), maxBlock))
	err := d.do(readCall, func() (err error) {
		n, sums, err = d.store.read(id, off, *own, verify)
		return err
	})
	if err != nil {
		return 0, nil, err
	}
	defer GiveBack(own)
	return copy(dst, (*own)[:n]), sums, nil
}

// ReadAhead is [Store.ReadAhead].
func (s *Set) ReadAhead(id file.BlockID, off, n int64) {
	if found, _ := s.holders(id); len(found) > 0 && !found[0].slow(true) {
		_ = found[0].do(readCall, func() error { found[0].store.ReadAhead(id, off, n); return nil }) // only advice
	}
}

// Verify is [Store.Verify].
func (s *Set) Verify(id file.BlockID) error {
	return s.onHolder(id, func(d *device) error {
		return d.do(patientCall, func() error { return d.store.Verify(id) })
	})
}

// Info is [Store.Info].
func (s *Set) Info(id file.BlockID) (file.Ino, time.Time, bool) {
	found, _ := s.holders(id)
	if len(found) == 0 {
		return 0, time.Time{}, false
	}
	var ino file.Ino
	var put time.Time
	var ok bool
	if found[0].do(patientCall, func() error { ino, put, ok = found[0].store.Info(id); return nil }) != nil {
		return 0, time.Time{}, false
	}
	return ino, put, ok
}

// PutOwn is [Store.PutOwn].
func (s *Set) PutOwn(id file.BlockID, ino file.Ino, data []byte, sums file.Sums) error {
	return s.PutBlock(file.BlockPut{Block: id, Ino: ino, Data: data, Sums: sums})
}

// PutBlock is [Store.PutBlock]. It goes on to another disk if one is full, slow or fails.
func (s *Set) PutBlock(b file.BlockPut) error {
	disks := s.list()
	if len(disks) == 1 && !disks[0].draining.Load() {
		return s.home.PutBlock(b)
	}
	if _, here := s.Size(b.Block); here && !b.Replace {
		// After a crash an index may list a deleted block.
		err := s.Verify(b.Block)
		if b.Replace = errors.Is(err, dc.Corrupt); !b.Replace && !errors.Is(err, dc.NotFound) {
			return err
		}
	}
	_, err := s.place(b)
	if b.Replace { // the damaged copy may be on another disk
		s.tidyLater(disks...)
	}
	return err
}

// place puts a block on a disk that is not draining, and tells which.
func (s *Set) place(b file.BlockPut) (*device, error) {
	var err error
	targets := s.targets()
	for i, t := range targets {
		kind := putCall
		if i == len(targets)-1 {
			kind = patientCall
		}
		// A put that was given up, or another of the same block, can leave a second copy.
		stored := func() {
			if found, _ := s.holders(b.Block); len(found) > 1 || t.disk.draining.Load() {
				s.tidyLater(t.disk)
			}
		}
		switch err = t.device.put(kind, b, stored); {
		case err == nil:
			return t.device, nil
		case errors.Is(err, dc.Corrupt), errors.Is(err, dc.Invalid):
			return nil, err
		}
	}
	if err == nil {
		err = dc.Errorf(dc.NoSpace, "block.put", b.Block.String(), "node %s has no disk that takes blocks", s.cfg.Node)
	}
	return nil, err
}

// put calls stored when the block is there, which may be after it has returned.
func (d *device) put(kind callKind, b file.BlockPut, stored func()) error {
	release := func() {}
	if !d.home && len(b.Data) <= maxBlock {
		own := Borrow(len(b.Data))
		copy(*own, b.Data)
		b.Data, b.Sums, release = *own, slices.Clone(b.Sums), func() { GiveBack(own) }
	}
	return d.do(kind, func() error {
		defer release()
		err := d.store.PutBlock(b)
		if err == nil {
			stored()
		}
		return err
	})
}

type target struct {
	disk   *disk
	device *device
	rank   float64
}

// targets orders the disks that take blocks. Each comes first in proportion to its free space, so they fill up
// together and share the load. Slow ones come last.
func (s *Set) targets() (targets []target) {
	allowed := s.cfg.Allowed.Check() == nil
	for _, k := range s.list() {
		d := k.working()
		if d == nil || k.draining.Load() || !d.home && !allowed {
			continue
		}
		t := target{disk: k, device: d, rank: float64(d.stats().Free) / rand.ExpFloat64()}
		if d.slow(false) {
			t.rank = -1
		}
		targets = append(targets, t)
	}
	slices.SortFunc(targets, func(a, b target) int { return cmp.Compare(b.rank, a.rank) })
	return targets
}

// stats never waits for a disk that the node can outlive.
func (d *device) stats() Stats {
	if d.home {
		return d.store.Stats()
	}
	return d.store.lastStats()
}

// Sync is [Store.Sync]. It leaves out a disk that is lost already, so a caller must then see that its blocks are here.
func (s *Set) Sync() error {
	others := s.list()[1:]
	errs := make([]error, len(others))
	var all sync.WaitGroup
	for i, k := range others {
		if d := k.working(); d != nil && !d.store.isSynced() {
			all.Go(func() { errs[i] = d.do(patientCall, d.store.Sync) })
		}
	}
	err := s.home.Sync()
	all.Wait()
	return cmp.Or(err, cmp.Or(errs...))
}

// Delete is [Store.Delete].
func (s *Set) Delete(ids []file.BlockID) error {
	s.deleteMu.Lock()
	defer s.deleteMu.Unlock()
	for _, id := range ids {
		found, _ := s.holders(id)
		for _, d := range found {
			if err := d.delete(id); err != nil && d.failure() == nil {
				return err
			}
		}
	}
	return nil
}

// delete is never given up while the disk is in use, or it could remove a block that has been fetched again.
func (d *device) delete(id file.BlockID) error {
	return d.do(patientCall, func() error { return d.store.Delete([]file.BlockID{id}) })
}

// Blocks is [Store.Blocks].
func (s *Set) Blocks() []file.BlockID {
	var cursors []cursor
	count := 0
	s.deleteMu.Lock() // no block leaves one disk for another meanwhile
	for _, k := range s.list() {
		if d := k.working(); d != nil {
			x := d.store.snapshot()
			cursors, count = append(cursors, x.first()), count+x.count
		}
	}
	s.deleteMu.Unlock()
	return mergeIDs(count, cursors...)
}

// BlocksAfter is [Store.BlocksAfter].
func (s *Set) BlocksAfter(after file.BlockID, limit int) (ids []file.BlockID) {
	s.deleteMu.Lock() // no block leaves one disk for another meanwhile
	defer s.deleteMu.Unlock()
	for _, k := range s.list() {
		if d := k.working(); d != nil {
			ids = append(ids, d.store.BlocksAfter(after, limit)...)
		}
	}
	slices.SortFunc(ids, file.BlockID.Compare)
	ids = slices.Compact(ids)
	return ids[:min(limit, len(ids))]
}

// Stats is [Store.Stats] of all disks together. Those on one filesystem share its free space.
func (s *Set) Stats() (sum Stats) {
	allowed := s.cfg.Allowed.Check() == nil
	free := map[uint64]int64{}
	for _, k := range s.list() {
		d := k.working()
		if d == nil {
			sum.DisksAway++
			continue
		}
		st := d.stats()
		sum.Blocks, sum.Bytes = sum.Blocks+st.Blocks, sum.Bytes+st.Bytes
		switch {
		case k.draining.Load() || !d.home && !allowed:
			continue
		case s.cfg.MaxBytes > 0 && st.Free == s.cfg.MaxBytes-st.Bytes:
			sum.Free += st.Free
		default:
			free[d.id] = max(free[d.id], st.Free)
		}
		sum.ForRepair, sum.ForShrink = max(sum.ForRepair, st.ForRepair), max(sum.ForShrink, st.ForShrink)
	}
	for _, bytes := range free {
		sum.Free += bytes
	}
	sum.Total = sum.Free + sum.Bytes
	return sum
}
