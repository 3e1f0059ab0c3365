package datafs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/turns"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// SQLite in WAL mode and LMDB coordinate their processes through a mapped file, the index. Each process holds a shared
// fcntl lock on one byte of it, the presence lock. The first takes that lock exclusively, rebuilds the index, and
// shares the lock. A connection is a member of the database while one of its processes has the shared lock. This file
// begins and ends that, and databases_turns.go has the members take turns (docs/design/mount.md#databases).
const (
	// The daemon's own locks on an index, beyond those that a program can take. A member holds the byte of its tag, or
	// all of them if it cannot take turns. They are not next to each other, or they would be joined.
	turnByte        = file.LockEnd + 1
	fullByte        = turnByte + 2 // the turn cannot end for lack of space
	readersByte     = turnByte + 4 // see keepMutexes
	writerByte      = turnByte + 6
	firstMemberByte = turnByte + 8
	lastMemberByte  = firstMemberByte + dbindex.Tags - 1

	// databaseWait is how long a process waits for users that cannot take turns to close the database.
	databaseWait = 2 * time.Second
	// joinWait is how long it waits for a user that is no member. That user's node may be joining or leaving.
	joinWait = dc.OpTimeout

	unprovedLayout = "its shared memory has a layout that cannot be shared, as with Node's package lmdb, or an LMDB " +
		"for musl or 32 bits; run its users in one task"
)

func engineOf(l file.Lock) dbindex.Engine { return dbindex.Engine(l.Start) }

// mayBePresence tells whether l is on the byte of a presence lock, and on no other.
func mayBePresence(l file.Lock) bool {
	return !l.Flock && l.Start == l.End && (engineOf(l) == dbindex.SQLite || engineOf(l) == dbindex.LMDB)
}

// member gives the connection's part in the database of an index, or nil. It ends with the node's locks.
func (f *FS) member(ino file.Ino) *member {
	stored, _ := f.members.Load(ino)
	if m, ok := stored.(*member); ok && f.cfg.Service.Holds(m.lock(firstMemberByte, lastMemberByte)) {
		return m
	}
	return nil
}

// coveredByTurns tells whether l is one of SQLite's locks for a transaction, of a member. Its release publishes
// nothing, since the next holder reads the index in a turn. It must not fail for lack of space, because SQLite ignores
// that.
func (f *FS) coveredByTurns(l file.Lock) bool {
	m := f.member(l.Ino)
	return m != nil && m.engine == dbindex.SQLite && !l.Flock && l.End < uint64(dbindex.SQLite)
}

// testLock is [Locker.Conflict] for F_GETLK, with which SQLite asks whether it is the first. That is the only call
// whose error it reports. It takes any failure of F_SETLK for a lock that is busy, and tries again for ten seconds.
func (f *FS) testLock(ctx context.Context, in *fuse.LkIn) (file.Lock, bool, error) {
	l, h := f.lockOf(in), f.handle(in.Fh)
	held, found, err := f.cfg.Service.Conflict(ctx, l)
	if err != nil || h == nil || !mayBePresence(l) || engineOf(l) != dbindex.SQLite {
		return held, found, err
	}
	if h.triedFirst.Store(true); !found {
		return held, false, nil
	}
	l.PID = in.Pid
	if err := h.awaitMembers(ctx, l); err != nil {
		return held, false, err
	}
	return f.cfg.Service.Conflict(ctx, l)
}

// beforePresence comes before a lock is asked for. had says that its owner holds some of its bytes.
func (h *handle) beforePresence(ctx context.Context, l file.Lock, had bool) error {
	switch {
	case !mayBePresence(l):
		return nil
	case l.Exclusive:
		h.triedFirst.Store(true)
		return nil
	case had:
		return h.join(ctx, l, true)
	}
	return h.awaitMembers(ctx, l) // a lock that is granted and given back would keep another from being the first
}

// awaitMembers refuses a database whose present users cannot take turns with h's connection.
func (h *handle) awaitMembers(ctx context.Context, l file.Lock) error {
	c, err := h.candidate(ctx, l, false)
	if c == nil {
		return err
	}
	pause := retry.Backoff{First: 5 * time.Millisecond, Max: 100 * time.Millisecond}
	for began := time.Now(); h.view.member(l.Ino) == nil; {
		waited := time.Since(began)
		others, err := c.others(ctx, l)
		if err != nil {
			return err
		}
		late := waited > databaseWait
		if others == turns.Unknown && h.view.cfg.Formats.Check(dc.Format015) == nil { // users on 0.14 never join
			late = waited > joinWait
		}
		switch admission := c.Meets(others, late); {
		case admission == turns.Admit:
			return nil
		case admission == turns.Refuse:
			return h.refuseDatabase(c, l)
		case !pause.Wait(ctx): // after a signal or a restart, the call is repeated
			return dc.Errorf(dc.KindOf(ctx.Err()), "lock", c.name, "waited for the database's users: %w", ctx.Err())
		}
	}
	return nil
}

// A candidate is a member that has not joined yet.
type candidate struct {
	*member
	turns.Candidate
}

// candidate gives one if l is a presence lock, and h's connection is no member yet. Otherwise it gives nil. first says
// that the index was built on this connection.
func (h *handle) candidate(ctx context.Context, l file.Lock, first bool) (*candidate, error) {
	f, n := h.view, h.inode
	// Both engines try to be the first before they join. That call may have gone to an earlier daemon.
	if !h.triedFirst.Load() && !h.isInherited() || f.member(l.Ino) != nil {
		return nil, nil
	}
	name, is := n.indexName(ctx, l)
	if !is {
		return nil, nil
	}
	if err := n.handOverStores(ctx); err != nil { // the first user has stored the header under its exclusive lock
		return nil, err
	}
	header, err := n.readHeader(ctx, 0)
	if err != nil || engineOf(l) == dbindex.LMDB && !header.Is(dbindex.LMDB) {
		return nil, err
	}
	saved := savedMember{Engine: uint64(engineOf(l)), Owner: rand.Uint64(), Name: []byte(name)}
	c := &candidate{h.newMember(saved), turns.Candidate{Engine: engineOf(l), Index: header, First: first}}
	c.toldSize.Store(n.shownSize()) // the first user has set it, and a later one begins with a drop
	elsewhere, err := c.dataIsElsewhere(ctx)
	if err != nil {
		return nil, err
	}
	c.Isolated = elsewhere || !f.reachesPages()
	if c.engine == dbindex.LMDB && !elsewhere {
		err := c.withData(ctx, func(data *inode) (err error) {
			c.Data, err = data.readHeader(ctx, 0)
			return err
		})
		if errors.Is(err, dc.Unavailable) { // after any other error, the layout is not proved
			return nil, err
		}
	}
	c.turns = turns.New(c.engine, turns.State{Opaque: c.Opaque()})
	return c, nil
}

// others finds out who uses the database on other connections.
func (c *candidate) others(ctx context.Context, presence file.Lock) (turns.Others, error) {
	cfg := &c.view.cfg
	presence.Exclusive = true
	user, found, err := cfg.Service.Conflict(ctx, presence)
	if err != nil || !found || user.Exclusive {
		return turns.NoOthers, err
	}
	other, found, err := cfg.Service.Conflict(ctx, c.lock(firstMemberByte, lastMemberByte))
	switch {
	case err != nil || !found:
		return turns.Unknown, err
	case other.Start == other.End && cfg.Formats.Check(dc.Format015) == nil:
		return turns.Sharing, nil
	}
	return turns.Alone, nil
}

// join makes h's connection a member, if l, which h holds, is a presence lock. first says that the index was built on
// this connection.
func (h *handle) join(ctx context.Context, l file.Lock, first bool) error {
	f, n := h.view, h.inode
	n.locking <- struct{}{}
	defer func() { <-n.locking }()
	if m := f.member(n.ino); m != nil && h.writable && m.state().OnlyReads {
		return m.endTurn(ctx) // which began without clearing the mark
	}
	c, err := h.candidate(ctx, l, first)
	if c == nil || !f.cfg.Service.Holds(l) {
		return err
	}
	if first {
		err = c.joinFirst(ctx, h)
	} else {
		err = c.joinLater(ctx, h, l)
	}
	if err == nil {
		return nil
	}
	_ = f.cfg.Service.Unlock(ctx, c.lock(turnByte, lastMemberByte)) // it fails only for a part of a range
	if errors.Is(err, dc.Again) {
		return h.refuseDatabase(c, l)
	}
	return err
}

func (c *candidate) joinFirst(ctx context.Context, h *handle) error {
	if err := c.register(ctx, 0); err != nil {
		return err
	}
	c.index.builtBy.Store(c.view)
	if err := c.beginFirstTurn(ctx, h); err != nil {
		return err
	}
	c.view.members.Store(c.index.ino, c.member)
	return nil
}

// joinLater returns dc.Again if the candidate cannot share the database with its users.
func (c *candidate) joinLater(ctx context.Context, h *handle, presence file.Lock) error {
	// Those users may just have gone, but nothing shows whether they have left such an index whole.
	if c.Opaque() && c.index.builtBy.Load() != c.view {
		return dc.Again
	}
	if err := c.checkRelease(ctx, presence); err != nil {
		return err
	}
	if err := c.register(ctx, rand.N[dbindex.Tag](dbindex.Tags)); err != nil {
		return err
	}
	c.turns.Joined()
	if c.view.reachesPages() {
		if err := c.index.dropPages(ctx, h.pages); err != nil {
			return err
		}
	}
	select {
	case h.pages.Turn <- struct{}{}: // a drop that has begun would wait for the page of a fault, and so for a turn
		defer func() { <-h.pages.Turn }()
	case <-ctx.Done():
		return dropError(c.index.ino, ctx.Err())
	}
	c.view.members.Store(c.index.ino, c.member)
	return nil
}

// checkRelease returns dc.Again if the database has users elsewhere, and some node may run, or return to, release 0.14.
func (m *member) checkRelease(ctx context.Context, presence file.Lock) error {
	cfg := &m.view.cfg
	if cfg.Formats.Check(dc.Format015) == nil {
		return nil
	}
	presence.Exclusive = true
	for _, l := range []file.Lock{presence, m.lock(firstMemberByte, lastMemberByte)} {
		if held, found, err := cfg.Service.Conflict(ctx, l); err != nil {
			return err
		} else if found && held.PID == 0 {
			return dc.Again
		}
	}
	return nil
}

// register takes the member's lock. For LMDB it finds a free tag, and begins with from.
func (c *candidate) register(ctx context.Context, from dbindex.Tag) (err error) {
	locks := c.view.cfg.Service
	if c.Alone() {
		return locks.Lock(ctx, c.lock(firstMemberByte, lastMemberByte), false)
	}
	if c.engine == dbindex.SQLite {
		l := c.lock(firstMemberByte, firstMemberByte)
		l.Exclusive = false
		return locks.Lock(ctx, l, false)
	}
	for i := range dbindex.Tag(dbindex.Tags) {
		c.tag = (from + i) % dbindex.Tags
		at := firstMemberByte + uint64(c.tag)
		if err = locks.Lock(ctx, c.lock(at, at), false); !errors.Is(err, dc.Again) {
			break
		}
	}
	return err
}

func (h *handle) refuseDatabase(c *candidate, presence file.Lock) error {
	why := fmt.Sprintf("sharing it needs a daemon that is root, a data file that is no link, and for LMDB at most %d "+
		"tasks; run its users in one task", dbindex.Tags)
	if c.Opaque() {
		why = unprovedLayout
	} else if h.view.cfg.Formats.Check(dc.Format015) != nil {
		why = "sharing it needs release 0.15 on all nodes; finish the upgrade"
	}
	path, _ := h.inode.indexPath(presence)
	return h.refuseSharing(dc.Errorf(dc.Busy, "lock", cmp.Or(path, c.name),
		"the database is open in another task, on the host or on another node, and %s", why))
}

// lockWanted hears that somebody has asked about a lock of this node, held through h or by a member. It does not block.
func (n *inode) lockWanted(held file.Lock, h *handle) {
	if held.Start == storesByte {
		n.recallStoresLater()
	}
	if held.Start == turnByte {
		for _, p := range n.pages.Conns() {
			if m := p.Key.member(n.ino); m != nil && m.owner == held.Owner {
				m.recall()
			}
		}
	}
	// A read lock of SQLite may have been joined to its presence lock.
	if held.Start = held.End; h != nil && !held.Exclusive && mayBePresence(held) && h.noMember.Swap(false) {
		n.fs.async.Go(func(context.Context) {
			h.noMember.Store(h.asOpener(func(ctx context.Context) error { return h.join(ctx, held, true) }) != nil)
		})
	}
}

// leaveDatabase comes before an owner gives up the bytes of l, which it has locked through h. The membership ends with
// the connection's last presence lock. The caller has n.locking.
func (h *handle) leaveDatabase(ctx context.Context, l file.Lock) (err error) {
	f, n := h.view, h.inode
	stored, _ := f.members.Load(n.ino)
	m, ok := stored.(*member)
	if !ok || l.Flock {
		return nil
	}
	for theirs, through := range n.owners {
		theirs.Start, theirs.End = uint64(m.engine), uint64(m.engine)
		leaves := theirs.SameHolder(l) && theirs.Overlaps(l)
		if through.view == f && !theirs.Flock && !leaves && f.cfg.Service.Holds(theirs) {
			return nil
		}
	}
	if had := m.stop(); f.member(n.ino) == m {
		err = m.publish(ctx, h, had) // the kernel has written the pages back for the close
		if had && h.task != nil && m.dropsCommits(ctx, h.task.ID()) {
			h.task.End(losses.LostCommits)
		}
	}
	f.members.Delete(n.ino)
	_ = f.cfg.Service.Unlock(ctx, m.lock(turnByte, lastMemberByte)) // it fails only for a part of a range
	return err
}

// dropsCommits tells whether a member that leaves in its turn has commits that the next user will miss. Both engines
// ignore the errors of close, and LMDB closes its data file first.
func (m *member) dropsCommits(ctx context.Context, by losses.AttemptID) bool {
	f := m.view
	if m.state().OnlyReads || f.dirtyBytes.Load() == 0 && f.losses.Count() == m.losses {
		return false
	}
	return slices.ContainsFunc(m.dataFiles(ctx), func(ino file.Ino) bool {
		if n := f.open(ino); n != nil && n.dirtySince(0) {
			if err := n.handOver(ctx); err != nil && !(errors.Is(err, dc.NoSpace) && n.dropRefused(ctx, err)) {
				return true
			}
		}
		return f.losses.UnwarnedSince(ino, by, m.losses)
	})
}

// dataFiles gives the database's files beside the index. If they cannot be looked up, it gives those that may be among
// them and can have lost writes.
func (m *member) dataFiles(ctx context.Context) (inos []file.Ino) {
	f, dir := m.view, m.index.attr().Parent
	for _, name := range m.dataNames() {
		a, err := f.cfg.Service.Lookup(ctx, dir, name)
		if errors.Is(err, dc.Unavailable) {
			for _, n := range f.openInodes() {
				if a := n.attr(); n != m.index && (a.Parent == dir || a.Nlink > 1) {
					inos = append(inos, n.ino)
				}
			}
			return append(inos, f.losses.Inodes()...)
		} else if err == nil {
			inos = append(inos, a.Ino)
		}
	}
	return inos
}

// readHeader reads a file's present bytes at off. Those beyond its end are zeros.
func (n *inode) readHeader(ctx context.Context, off int64) (header dbindex.Header, err error) {
	if err = n.refresh(ctx); err == nil {
		_, err = n.read(ctx, off, header[:])
	}
	return header, err
}

// withData opens the database's main file for the time of a call.
func (m *member) withData(ctx context.Context, use func(*inode) error) error {
	f := m.view
	a, err := f.cfg.Service.Lookup(ctx, m.index.attr().Parent, m.dataNames()[0])
	if err != nil {
		return err
	}
	c, err := f.cfg.Service.Open(ctx, a.Ino, fuse.R_OK)
	if err != nil {
		return err
	}
	defer f.cfg.Service.Closed(a.Ino)
	data := f.acquire(&c)
	defer f.release(data)
	return use(data)
}

// lastCommit reads the number of LMDB's last commit from its data file.
func (m *member) lastCommit(ctx context.Context) (last uint64, _ error) {
	err := m.withData(ctx, func(data *inode) error {
		off := int64(0)
		for range 2 {
			page, err := data.readHeader(ctx, off)
			if err != nil {
				return err
			}
			commit, second, ok := page.Meta()
			if !ok {
				return m.cannotRepair()
			}
			last, off = max(last, commit), second
		}
		return nil
	})
	return last, err
}

func (m *member) cannotRepair() error {
	return dc.Errorf(dc.Stale, "mmap", m.name, "a user of the database has died elsewhere; restart all its users")
}
