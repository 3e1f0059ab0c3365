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
	"missingos/fs/datafs/internal/turns"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// This file carries out the steps of a turn, as package turns decides them. The turn is an exclusive lock on turnByte.
// A page fault waits for that lock, and keeps asking about it, which its holder's node hears of.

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
			if !m.staysWithoutTurn() {
				continue
			}
			ctx, stop := f.door.Context(cancel, &in.InHeader, 0)
			<-ctx.Done()
			stop()
			return fuse.EINTR
		}
		ctx, stop, err := f.req.Through(h.by, cancel, &in.InHeader, dc.RestartHold)
		if dc.Progress(ctx); err == nil {
			err = m.beginTurn(ctx)
		}
		st, kind := fuse.OK, dc.KindOf(err)
		if kind == dc.Unavailable || kind == dc.NoSpace && time.Since(began) < databaseWait || m.life.Err() != nil {
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				synth.Report(ctx, dc.Errorf(dc.Busy, "mmap", m.name,
					"still waiting for a user of the database in another task or on another node: %v", err))
			}
			retry.Sleep(ctx, turns.LeastTurn)
		} else if !f.restarting.Load() {
			if st = f.req.Status(ctx, err); err != nil {
				m.abandonMutexes(in.Pid)
			}
		}
		if stop(); !st.Ok() || f.stopping.Load() && !f.restarting.Load() && err != nil {
			return cmp.Or(st, fuse.EIO)
		}
	}
	return fuse.OK
}

// beforeSize comes before stat shows the size of an index. SQLite then loads from its new pages, which is a SIGBUS
// behind the kernel's size. The kernel discards an answer that another has overtaken, so a larger size is brought by a
// drop, which needs the turn. If that fails, the answer has to do. m may be nil.
func (m *member) beforeSize(cancel <-chan struct{}, in *fuse.InHeader, size int64) {
	if m == nil || m.engine != dbindex.SQLite || size <= m.toldSize.Load() || !m.view.reachesPages() {
		return
	}
	ctx, stop := m.view.req.Context(cancel, in, dc.OpTimeout)
	defer stop()
	ctx, _ = m.index.asUser(ctx)
	for m.lacksTurn() {
		if m.beginTurn(ctx) != nil || m.view.member(m.index.ino) != m {
			return
		}
	}
	if m.index.dropUnless(ctx, m.pages, func() bool { return false }) == nil { // or the turn has ended with a drop
		m.toldSize.Store(size)
	}
}

// staysWithoutTurn comes before a fault is left to the next daemon, and keeps its page locked. A turn that is just
// beginning would allow drops, which would wait for that page and so keep this daemon from ending.
func (m *member) staysWithoutTurn() bool {
	select {
	case m.step <- struct{}{}:
		defer func() { <-m.step }()
		return m.lacksTurn()
	case <-time.After(turns.LeastTurn):
		return false
	}
}

// admit tells whether the kernel may have pages now.
func (m *member) admit() bool {
	m.mu.Lock()
	verdict, delay := m.turns.Fault()
	dropped := m.dropped
	m.mu.Unlock()
	if verdict != turns.AwaitDrop {
		return verdict == turns.Serve
	}
	select {
	case <-dropped:
	case <-time.After(delay):
	}
	return ask(m, func(t *turns.Member) bool { return t.FaultWaited() == turns.Serve })
}

// show converts pages of the file to what the connection's processes see. m may be nil.
func (m *member) show(off int64, pages []byte) {
	if m == nil {
		return
	}
	m.tag.Translate(off, pages)
	m.report(func(t *turns.Member) { t.Show(off, pages) })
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
	case <-time.After(turns.LeastTurn): // another fault may have begun the turn, whose end waits for the caller's page
		return ctx.Err()
	}
	return m.takeTurn(ctx)
}

// takeTurn is steps 1 to 3. The caller has m.step.
func (m *member) takeTurn(ctx context.Context) error {
	if err := m.life.Err(); err != nil || !m.lacksTurn() {
		return err
	}
	if m.view.restarting.Load() {
		return dc.Errorf(dc.Unavailable, "mmap", m.name, "the node's daemon is restarting")
	}
	if err := m.lockTurn(ctx); err != nil {
		return err
	}
	m.report((*turns.Member).Locked) // first, so that a writer who joins now is either found or ends this turn
	h := m.user()
	if h == nil || m.view.member(m.index.ino) != m { // the node has lost its locks meanwhile
		return m.view.cfg.Service.Unlock(ctx, m.lock(turnByte, lastMemberByte))
	}
	m.report(func(t *turns.Member) { t.Through(h.writable) })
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
		for pause := (retry.Backoff{First: turns.LeastTurn / 3, Max: 3 * turns.LeastTurn}); !m.view.restarting.Load(); {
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
func (m *member) takeIndex(ctx context.Context, h *handle, first bool) (err error) {
	if m.state().Mutexes.Own == 0 { // otherwise its transaction has gone on since the last turn
		m.losses = m.view.losses.Count()
	}
	// Find out what the last holder has left, and which holders of mutexes are alive.
	found := turns.Found{First: first, Writable: h.writable}
	found.Header, err = m.index.readHeader(ctx, 0)
	if err != nil {
		return err
	}
	held := ask(m, func(t *turns.Member) dbindex.Mutexes { return t.HeldElsewhere(&found.Header) })
	found.Remote, err = m.keptElsewhere(ctx, held)
	if err != nil {
		return err
	}
	plan := ask(m, func(t *turns.Member) turns.Plan { return t.Prepare(found) })
	var lastCommit uint64
	switch {
	case plan.Obstacle == turns.Unrepairable:
		err = m.cannotRepair()
	case plan.Obstacle == turns.Foreign:
		err = h.refuseSharing(dc.Errorf(dc.Busy, "mmap", m.name,
			"the database is open elsewhere, and %s", unprovedLayout))
	case plan.NeedsCommit:
		lastCommit, err = m.lastCommit(ctx)
	}
	if err != nil {
		return err
	}

	// Publish the index without its mark, so that it is repaired if this turn never ends.
	header, write := plan.Header(lastCommit)
	if write {
		err = h.bufferBytes(ctx, placement{}, header[:])
	}
	published := h.told(ctx, m.index.flush(ctx))
	if err != nil || published != nil {
		return cmp.Or(err, published)
	}
	m.report(func(t *turns.Member) { t.Begin(plan) })
	m.admitFaults(ctx)
	return nil
}

// admitFaults is step 3.
func (m *member) admitFaults(ctx context.Context) {
	if m.state().Mutexes.Own != 0 {
		_ = m.view.cfg.Service.Unlock(ctx, m.lock(readersByte, writerByte)) // it fails only for a part of a range
	}
	m.report(func(t *turns.Member) { t.Continue(time.Now()) })
}

// recall ends the turn in the background. After a failure, the next question brings another try.
func (m *member) recall() {
	if m.view.restarting.Load() || !ask(m, (*turns.Member).Recall) {
		return
	}
	m.view.async.Go(func(context.Context) {
		defer m.report((*turns.Member).RecallEnded)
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
	var least, forWriter time.Duration
	m.report(func(t *turns.Member) { least, forWriter = t.Rest(time.Now()) })
	retry.Sleep(m.life, least)
	pollUntil(m.life, forWriter-max(least, 0), func() bool { return !m.writes() })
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
	if err == nil && ask(m, func(t *turns.Member) bool { return t.Reopen(&header) }) {
		if err = h.bufferBytes(ctx, placement{}, header[:]); err != nil {
			return err
		}
		if err = n.flush(ctx); errors.Is(err, dc.NoSpace) && unpublished && n.attr().Version == version {
			err = nil // the mark was never published
		}
	}
	if err == nil {
		m.admitFaults(ctx)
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
	for afresh, began := true, time.Now(); !m.lacksTurn(); {
		m.report(func(t *turns.Member) { t.Withdraw(afresh) })
		dropErr := m.index.dropUnless(ctx, m.pages, func() bool { return false })
		header, readErr := m.index.readHeader(ctx, 0)
		fills, err := m.pages.Fills(), errors.Join(dropErr, readErr)
		locked := ask(m, func(t *turns.Member) bool { return t.AwaitsRelease(&header, time.Since(began)) })
		m.afterDrop(err == nil && !locked, &header)
		if err != nil {
			return err
		}
		if locked { // its release needs a page
			hasPage := func() bool { return !m.pages.HasDropped(fills) || m.pages.Fills() != fills }
			pollUntil(ctx, turns.LeastTurn, hasPage)
		}
		afresh = locked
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
	if m.turns.DropBegins() {
		m.dropped = make(chan struct{})
	}
}

// afterDrop gives up the right to pages, if the drop is final and has left none.
func (m *member) afterDrop(final bool, header *dbindex.Header) {
	select {
	case m.pages.Turn <- struct{}{}:
		defer func() { <-m.pages.Turn }()
	default: // another drop has begun, and would wait for the next turn
		final = false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.turns.DropEnded(final, header)
	if m.dropped != nil {
		close(m.dropped)
		m.dropped = nil
	}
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
	complete := had && !m.lostWrites(append(files, m.index)) && h.writable && m.index.attr().Nlink > 0
	if complete && ask(m, func(t *turns.Member) bool { return t.Complete(&header) }) {
		err = h.bufferBytes(ctx, placement{}, header[:])
	}
	return cmp.Or(err, m.index.handOver(ctx))
}

// lostWrites tells whether writes of this turn may have been dropped.
func (m *member) lostWrites(open []*inode) bool {
	if m.life.Err() != nil { // it leaves, and may have closed some of its files
		return m.view.losses.Count() != m.losses
	}
	return slices.ContainsFunc(open, func(n *inode) bool {
		return m.view.losses.HasSince(n.ino, m.losses)
	})
}
