package service

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/unattended"
	"missingos/srv/replica"
	"missingos/srv/tree"
	"missingos/storage"
)

const (
	// leaseTime is how long a node keeps a cut without hearing from its coordinator.
	leaseTime  = time.Minute
	renewEvery = leaseTime / 6
	// maxCuts is how many backups can run at a time.
	maxCuts = 8
	// maxRetained is how many retained blocks a node remembers. The hourly scan for unreferenced blocks finds the rest.
	maxRetained = 1 << 20
	deletePage  = 256
	// runningFile exists while the node has a lease, so that a restart does not expose the blocks of a cut.
	runningFile = "running"
	// restartLease stands for the leases of the daemon's previous run. No cut has this id.
	restartLease = 0
)

// A lease is what a node keeps for one cut. It is guarded by the Member's mu.
type lease struct {
	expires time.Time
	leads   []dc.GroupID // at the last Open
	attempt uint32
	pauses  map[dc.GroupID]replica.Pause
	held    map[dc.GroupID]*heldGroup
	// next has, for each run of a daemon, a block id that it made after the cut. It is nil until that is known.
	next map[writer]uint64
	// spareBytes is what the disk had free above its reserve when the lease began.
	spareBytes uint64
	// dropped is set when the disk is about to fill up. The lease then keeps nothing.
	dropped bool
}

// A writer is one run of one daemon. It numbers its blocks in ascending order.
type writer struct{ node, boot uint32 }

type heldGroup struct {
	*storage.Held
	replica replica.Cuttable
}

// retains is false for blocks that were written after the cut, and for their pieces.
func (l *lease) retains(record file.BlockID) bool {
	id := record.Whole()
	next, known := l.next[writer{id.Node, id.Boot}]
	return !l.dropped && (!known || id.Seq < next)
}

func (l *lease) release(g dc.GroupID) {
	if h := l.held[g]; h != nil {
		delete(l.held, g)
		h.Release()
	}
}

// reset undoes an attempt.
func (l *lease) reset() {
	for _, p := range l.pauses {
		p.Resume()
	}
	l.pauses = nil
	for g := range l.held {
		l.release(g)
	}
}

// extendLocked starts or extends a lease.
func (m *Member) extendLocked(cut uint64) (*lease, error) {
	l := m.leases[cut]
	if l == nil {
		if len(m.leases) >= maxCuts {
			return nil, dc.Errorf(dc.Busy, "backup", "", "%d backups are running already; wait for one to end", maxCuts)
		}
		if len(m.leases) == 0 {
			m.noteRunning(true)
		}
		l = &lease{held: map[dc.GroupID]*heldGroup{}, spareBytes: spareBytes(m.cfg.Disk())}
		m.leases[cut] = l
		m.notify()
	}
	l.expires = time.Now().Add(leaseTime)
	return l, nil
}

func (m *Member) findLocked(cut uint64) (*lease, error) {
	switch l := m.leases[cut]; {
	case l == nil:
		return nil, dc.Errorf(dc.Stale, "", "",
			"the node has restarted, or has not heard of the backup for %v", leaseTime)
	case l.dropped:
		return nil, dc.Errorf(dc.NoSpace, "", "", "the node has released the cut because its disk is nearly full")
	default:
		return l, nil
	}
}

func spareBytes(d tree.Disk) uint64 { return d.Free - min(d.Free, d.Reserve) }

func (m *Member) endLocked(cut uint64) {
	l := m.leases[cut]
	if l == nil {
		return
	}
	l.reset()
	delete(m.leases, cut)
	if len(m.leases) == 0 {
		m.noteRunning(false)
	}
	m.deleteDue = true
	m.notify()
}

func (m *Member) noteRunning(running bool) {
	path := filepath.Join(m.cfg.Dir, runningFile)
	var err error
	if running {
		err = errors.Join(os.MkdirAll(m.cfg.Dir, 0o700), os.WriteFile(path, nil, 0o600))
	} else if err = os.Remove(path); errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil {
		m.cfg.Log.Warn("cannot note whether a backup is running", "err", err)
	}
}

func (m *Member) notify() { chans.Wake(m.changed) }

// Retain tells whether a block that is to be deleted must stay for a cut. If so, [Member.Run] has it deleted later.
func (m *Member) Retain(id file.BlockID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.leases {
		if l.retains(id) {
			m.rememberLocked(id)
			return true
		}
	}
	return false
}

func (m *Member) rememberLocked(id file.BlockID) {
	if m.retained == nil {
		m.retained = map[file.BlockID]struct{}{}
	}
	if len(m.retained) < maxRetained {
		m.retained[id] = struct{}{}
	}
}

// Run ends the leases that are not renewed, and deletes the blocks that were retained for them. No timer runs while
// there is nothing to do.
func (m *Member) Run(ctx context.Context) {
	for {
		m.expire()
		m.protectDisk()
		m.deleteRetained(ctx)
		var later <-chan time.Time
		m.mu.Lock()
		if len(m.leases) > 0 || m.deleteDue {
			later = time.After(renewEvery / 2)
		}
		m.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-m.changed:
		case <-later:
		}
	}
}

func (m *Member) expire() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for cut, l := range m.leases {
		if time.Now().Before(l.expires) {
			continue
		}
		if cut != restartLease {
			m.cfg.Log.Warn("the coordinator of a backup is silent; releasing its cut")
		}
		m.endLocked(cut)
	}
}

// protectDisk drops the cuts under which the disk has come near its reserve, so that writes do not fail for what a
// backup keeps. A disk that was that full before must have lost half of what it had left.
func (m *Member) protectDisk() {
	disk := m.cfg.Disk()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.leases {
		if !l.dropped && spareBytes(disk) < min(disk.Reserve, l.spareBytes/2) {
			m.cfg.Log.Warn("the disk is nearly full; releasing the cut of a backup, which may fail")
			l.reset()
			l.dropped, m.deleteDue = true, true
		}
	}
}

// deleteRetained orders the deletions again that were put off. Those that another cut needs come back through Retain.
func (m *Member) deleteRetained(ctx context.Context) {
	m.mu.Lock()
	var due map[file.BlockID]struct{}
	if m.deleteDue {
		due, m.retained, m.deleteDue = m.retained, nil, false
	}
	m.mu.Unlock()
	var failed error
	for page := range slices.Chunk(slices.Collect(maps.Keys(due)), deletePage) {
		if failed == nil || errors.Is(failed, dc.Busy) { // Busy concerns only some blocks of a page
			attempt, cancel := context.WithTimeout(ctx, dc.OpTimeout)
			failed = m.cfg.Delete(attempt, page)
			cancel()
		}
		if failed != nil {
			m.mu.Lock()
			for _, id := range page {
				m.rememberLocked(id)
			}
			m.deleteDue = true
			m.mu.Unlock()
		}
	}
	unattended.Blocks.Report(ctx, m.cfg.Log, "delete the blocks that it kept for a backup", failed)
}
