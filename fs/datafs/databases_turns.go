package datafs

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// Only the member that has the turn has pages of the index, so all processes see one memory. A turn is an exclusive
// lock on turnByte, and goes as follows:
//
//  1. A page fault waits for that lock, and keeps asking about it, which its holder's node hears of.
//  2. The member clears the index's mark "complete". If that was not set, it repairs the index.
//  3. Its processes work, at no cost, until another member asks.
//  4. It drops the pages, publishes the database's other files, then the index with the mark, and unlocks.
const (
	leastTurn  = 30 * time.Millisecond // so that a transaction gets done in one
	writerTurn = 10 * leastTurn        // while a process has an exclusive lock or a mutex, for which others may wait
	faultWait  = 4 * time.Millisecond  // see admit; it grows with each drop that a fault has made useless
)

// awaitTurn comes before a read. A fault that fails is a SIGBUS, so it waits for as long as h keeps its locks. It
// waits for space only briefly, and the kernel tries several times.
func (h *handle) awaitTurn(cancel <-chan struct{}, in *fuse.ReadIn) fuse.Status {
	f := h.view
	for began := time.Now(); in.ReadFlags&fuse.READ_LOCKOWNER == 0; {
		m := f.member(h.inode.ino)
		if m == nil || m.admit() {
			break
		}
		if f.restarting.Load() { // the next daemon serves the request again
			ctx, stop := f.door.Context(cancel, &in.InHeader, 0)
			<-ctx.Done()
			stop()
			return fuse.EINTR
		}
		ctx, stop, err := f.through(h.by, cancel, &in.InHeader, dc.RestartHold)
		if dc.Progress(ctx); err == nil {
			err = m.beginTurn(ctx)
		}
		st, kind := fuse.OK, dc.KindOf(err)
		if kind == dc.Unavailable || kind == dc.NoSpace && time.Since(began) < databaseWait || m.life.Err() != nil {
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				synth.Report(ctx, dc.Errorf(dc.Busy, "mmap", m.name,
					"still waiting for a user of the database in another task or on another node: %v", err))
			}
			retry.Sleep(ctx, leastTurn)
		} else if !f.restarting.Load() {
			if st = f.status(ctx, err); err != nil {
				m.abandonMutexes(in.Pid)
			}
		}
		if stop(); !st.Ok() || f.stopping.Load() && !f.restarting.Load() && err != nil {
			return cmp.Or(st, fuse.EIO)
		}
	}
	return fuse.OK
}

// admit tells whether the kernel may have pages now. A fault during the last drop of a turn belongs to the next turn.
// But the drop may be waiting for that very page, so the fault is served after a delay, and the drop is repeated.
func (m *member) admit() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if dropping, delay := m.dropping, m.delay; dropping != nil && !m.filled {
		m.mu.Unlock()
		select {
		case <-dropping:
		case <-time.After(delay):
		}
		m.mu.Lock()
	}
	m.filled = m.filled || m.hasTurn
	return m.hasTurn
}

// show converts pages of the file to what the connection's processes see. m may be nil.
func (m *member) show(off int64, pages []byte) {
	if m == nil {
		return
	}
	m.tag.Translate(off, pages)
	if off == 0 && len(pages) >= dbindex.HeaderBytes && m.damaged.Load() {
		(*dbindex.Header)(pages).Repair(0, 0)
	}
}

func (m *member) beginFirstTurn(ctx context.Context, h *handle) error {
	if err := m.view.cfg.Service.Lock(ctx, m.lock(turnByte, turnByte), false); err != nil {
		return err
	}
	defer m.index.updateOwn(ctx, m.pages)
	return m.takeIndex(ctx, h, true)
}

func (m *member) beginTurn(ctx context.Context) error {
	select {
	case m.step <- struct{}{}:
		defer func() { <-m.step }()
	case <-time.After(leastTurn): // another fault may have begun the turn, whose end waits for the caller's page
		return ctx.Err()
	}
	return m.takeTurn(ctx)
}

// takeTurn is steps 1 to 3. The caller has m.step.
func (m *member) takeTurn(ctx context.Context) error {
	if err := m.life.Err(); err != nil || !m.lacksTurn() {
		return err
	}
	if err := m.lockTurn(ctx); err != nil {
		return err
	}
	m.onlyReads.Store(true) // first, so that a writer who joins now is either found or ends this turn
	h := m.user()
	if h == nil || m.view.member(m.index.ino) != m { // the node has lost its locks meanwhile
		return m.view.cfg.Service.Unlock(ctx, m.lock(turnByte, lastMemberByte))
	}
	m.onlyReads.Store(!h.writable)
	if err := m.loadFiles(); err != nil {
		return err
	}
	for _, n := range m.otherFiles() { // a change waits only so long for their pages to go
		if p := n.pages.Conn(m.view); p != nil && p.Follows() {
			if err := cmp.Or(n.refresh(ctx), n.catchUp(ctx, p)); dc.KindOf(err) == dc.Unavailable {
				return err
			}
		} else if p != nil && m.engine == dbindex.LMDB && m.view.reachesPages() && m.mayOwn(ctx, n) {
			// Before its first page a mapping gets new sizes late, and a load behind the old end is a SIGBUS.
			if err := n.dropUnless(ctx, p, func() bool { return false }); err != nil {
				return err
			}
		}
	}
	return h.asOpener(func(ctx context.Context) error { return m.takeIndex(ctx, h, false) }) // the caller may only read
}

// lockTurn waits in the lock's queue. The holder hears nothing of waiters, only of questions.
func (m *member) lockTurn(ctx context.Context) error {
	locks, turn := m.view.cfg.Service, m.lock(turnByte, turnByte)
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()
	var full atomic.Bool
	asking.Go(func() {
		defer cancel()
		began := time.Now()
		for pause := (retry.Backoff{First: leastTurn / 3, Max: 3 * leastTurn}); !m.view.restarting.Load(); {
			once, stop := context.WithTimeout(ctx, time.Second)
			if _, _, _ = locks.Conflict(once, turn); time.Since(began) > databaseWait {
				_, found, _ := locks.Conflict(once, m.lock(fullByte, fullByte))
				full.Store(found)
			}
			if stop(); full.Load() || !pause.Wait(ctx) {
				return
			}
		}
	})
	err := locks.Lock(ctx, turn, true)
	if err != nil && full.Load() {
		return dc.Errorf(dc.NoSpace, "mmap", m.name, "there is no space for the last writes of another of its users")
	}
	return err
}

// takeIndex is step 2. first says that the index was built on this connection.
func (m *member) takeIndex(ctx context.Context, h *handle, first bool) error {
	state, _ := m.state()
	if state.Own == 0 { // otherwise its transaction has gone on since the last turn
		m.losses = m.view.losses.added.Load()
	}
	header, err := m.index.readHeader(ctx, 0)
	if err != nil {
		return err
	}
	if state.Remote, err = m.keptElsewhere(ctx, header.Held()&^state.Own); err != nil {
		return err
	}
	was, alive := header, state.Own|state.Remote
	damaged := header.Is(m.engine) && (!header.Complete() || header.Held()&^alive != 0) && !first
	if m.engine == dbindex.LMDB && (damaged || alive != 0) && (!header.Movable() || !h.writable) {
		return m.cannotRepair()
	}
	var lastCommit uint64
	if damaged && m.engine == dbindex.LMDB {
		if lastCommit, err = m.lastCommit(ctx); err != nil {
			return err
		}
	}
	if damaged {
		header.Repair(lastCommit, alive)
	}
	header.Adopt(state.Own, state.Remote)
	if header.SetComplete(false); h.writable && header.Is(m.engine) && header != was {
		err = m.writeHeader(ctx, h, header)
	}
	if err = cmp.Or(err, h.told(ctx, m.index.flush(ctx))); err != nil {
		return err
	}
	m.damaged.Store(damaged && !h.writable)
	m.admitFaults(ctx, state)
	return nil
}

// admitFaults is step 3.
func (m *member) admitFaults(ctx context.Context, state mutexState) {
	if state.Own != 0 {
		_ = m.view.cfg.Service.Unlock(ctx, m.lock(readersByte, writerByte)) // it fails only for a part of a range
	}
	state.Own = 0
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hasTurn, m.began, m.mutexes = true, time.Now(), state
}

func (m *member) writeHeader(ctx context.Context, h *handle, header dbindex.Header) error {
	who, _ := dc.PrincipalOf(ctx)
	return m.index.write(ctx, who, h, false, 0, header[:])
}

// recall ends the turn in the background. After a failure, the next question brings another try.
func (m *member) recall() {
	if m.view.restarting.Load() || m.recalled.Swap(true) {
		return
	}
	m.view.blocks.background(func(context.Context) {
		defer m.recalled.Store(false)
		m.view.awaitTasks()
		h := m.user()
		if h == nil {
			return
		}
		if err := h.asOpener(m.endTurn); err != nil {
			m.view.cfg.Log.Debug("cannot hand a database's index over", "inode", uint64(m.index.ino), "err", err)
		}
	})
}

// endTurn is step 4.
func (m *member) endTurn(ctx context.Context) error {
	select {
	case m.step <- struct{}{}:
		defer func() { <-m.step }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if !m.fullAt.IsZero() && time.Since(m.fullAt) > databaseWait { // there may be space again
		m.fullAt, _ = time.Time{}, m.view.cfg.Service.Unlock(ctx, m.lock(fullByte, fullByte))
	}
	retry.Sleep(m.life, leastTurn-time.Since(m.began))
	pollUntil(m.life, writerTurn-time.Since(m.began), func() bool { return !m.writes() })
	h, had := m.user(), !m.lacksTurn()
	if h == nil || m.life.Err() != nil {
		return nil
	}
	if err := m.withdrawPages(ctx); err != nil {
		return err
	}
	err := m.publish(ctx, h, had)
	if errors.Is(err, dc.NoSpace) {
		return errors.Join(err, h.asOpener(func(ctx context.Context) error { return m.keepTurn(ctx, h, had) }))
	}
	if err = cmp.Or(err, m.keepMutexes(ctx)); err != nil {
		return err
	}
	return m.view.cfg.Service.Unlock(ctx, m.lock(turnByte, fullByte))
}

// keepTurn lets the member's processes go on when there is no space for their writes, and tells the other members why.
func (m *member) keepTurn(ctx context.Context, h *handle, had bool) error {
	n := m.index
	m.fullAt = time.Now()
	if err := m.view.cfg.Service.Lock(ctx, m.lock(fullByte, fullByte), false); err != nil || !had {
		return err
	}
	version, unpublished := n.attr().Version, n.dirtySince(0)
	header, err := n.readHeader(ctx, 0)
	if err == nil && header.Complete() && !m.onlyReads.Load() {
		header.SetComplete(false)
		if err = m.writeHeader(ctx, h, header); err != nil {
			return err
		}
		if err = n.flush(ctx); errors.Is(err, dc.NoSpace) && unpublished && n.attr().Version == version {
			err = nil // the mark was never published
		}
	}
	if state, _ := m.state(); err == nil {
		m.admitFaults(ctx, state)
	}
	return err
}

// writes tells whether a process of the connection has one of SQLite's exclusive locks.
func (m *member) writes() bool {
	n := m.index
	n.mu.Lock()
	defer n.mu.Unlock()
	return m.engine == dbindex.SQLite && slices.ContainsFunc(m.view.heldLocks(n.ino), func(l file.Lock) bool {
		h := n.owners[n.allOf(l.Owner, l.Flock)]
		return l.Exclusive && h != nil && h.view == m.view
	})
}

// withdrawPages drops the pages until no fault has brought one back. For some time it also looks for a moment
// at which no thread holds a mutex, since another member may be waiting for that.
func (m *member) withdrawPages(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout/2)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()
	state, _ := m.state()
	for delay, began := faultWait, time.Now(); !m.lacksTurn(); delay = min(delay+faultWait, 3*leastTurn) {
		m.mu.Lock()
		m.delay = delay
		m.mu.Unlock()
		err := m.index.dropUnless(ctx, m.pages, func() bool { return false })
		header, unread := m.index.readHeader(ctx, 0)
		fills := m.pages.Fills()
		locked := header.Held()&^state.Remote != 0 && time.Since(began) < writerTurn
		m.afterDrop(err == nil && unread == nil && !locked, &header)
		if err = errors.Join(err, unread); err != nil {
			return err
		}
		if locked { // its release needs a page
			pollUntil(ctx, leastTurn, func() bool { return !m.pages.HasDropped(fills) || m.pages.Fills() != fills })
			delay = 0
		}
	}
	return nil
}

// beforeDrop comes just before the kernel goes through the pages. m may be nil.
func (m *member) beforeDrop() {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.delay > 0 && m.dropping == nil {
		m.filled, m.dropping = false, make(chan struct{})
	}
}

// afterDrop gives up the right to pages, if the drop has left none.
func (m *member) afterDrop(succeeded bool, header *dbindex.Header) {
	select {
	case m.pages.Turn <- struct{}{}:
		defer func() { <-m.pages.Turn }()
	default: // another drop has begun, and would wait for the next turn
		succeeded = false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.dropping != nil {
		m.hasTurn = m.filled || !succeeded
		close(m.dropping)
	}
	if s := &m.mutexes; !m.hasTurn {
		s.Own, s.Waiters = header.Held()&^s.Remote, s.Waiters|header.Awaited()&s.Remote
	}
	m.delay, m.dropping = 0, nil
}

// publish makes all that the member has written visible, the index last. had says that a turn ends.
func (m *member) publish(ctx context.Context, h *handle, had bool) error {
	files := m.otherFiles()
	var failure error
	for _, n := range files {
		var err error
		if p := n.pages.Conn(m.view); p != nil && m.engine == dbindex.LMDB && m.storesTo(ctx, n, p) {
			err = n.dropPages(ctx, p)
		}
		err = cmp.Or(err, n.handOver(ctx))
		if err != nil && m.mayOwn(ctx, n) && !(errors.Is(err, dc.NoSpace) && n.dropRefused(ctx, err)) {
			failure = cmp.Or(failure, err)
		}
	}
	if failure != nil {
		return failure
	}
	header, err := m.index.readHeader(ctx, 0)
	complete := had && !m.lostWrites(append(files, m.index))
	if complete && header.Is(m.engine) && h.writable && !m.onlyReads.Load() && m.index.attr().Nlink > 0 {
		header.SetComplete(true)
		err = m.writeHeader(ctx, h, header)
	}
	return cmp.Or(err, m.index.handOver(ctx))
}

// lostWrites tells whether writes of this turn may have been dropped.
func (m *member) lostWrites(open []*inode) bool {
	losses := m.view.losses
	if m.life.Err() != nil { // it leaves, and may have closed some of its files
		return losses.added.Load() != m.losses
	}
	return slices.ContainsFunc(open, func(n *inode) bool {
		return losses.has(n.ino, func(l *fileLoss) bool { return l.number > m.losses })
	})
}
