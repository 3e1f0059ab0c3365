package datafs

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"github.com/prometheus/procfs"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// SQLite in WAL mode and LMDB coordinate their processes through a mapped file. Each process holds a shared fcntl lock
// on one byte of it, the presence lock. The first takes that lock exclusively, rebuilds the content, and shares it.
// The others trust what they find in their mapping, which is right only on the connection of the first. So all others
// are refused the lock (docs/design/mount.md#shared-memory).
const (
	sqlitePresenceByte = 128 // of NAME-shm
	lmdbPresenceByte   = 0   // of lock.mdb, or of NAME-lock
	lmdbLeastBytes     = 192 // of that file, which tells it from other files named NAME-lock

	// databaseWait is how long SQLite waits for the users elsewhere to close a database, so that short uses take turns.
	databaseWait = 2 * time.Second
)

// presence is what the lock table does not say of a file's presence locks. It is under inode.locking.
type presence struct {
	rebuiltBy *FS             // the connection that has had the exclusive one last
	joining   map[uint64]bool // owners whose shared one has not been checked yet
}

// mayBePresence tells whether l is on the byte of a presence lock, and on no other.
func mayBePresence(l file.Lock) bool {
	return !l.Flock && l.Start == l.End && (l.Start == sqlitePresenceByte || l.Start == lmdbPresenceByte)
}

// testLock is [Locker.Conflict] for F_GETLK, with which SQLite asks whether it is the first. That is the only call
// whose error it reports. It takes any failure of F_SETLK for a lock that is busy, and tries again for ten seconds.
func (f *FS) testLock(ctx context.Context, in *fuse.LkIn) (file.Lock, bool, error) {
	l, h := lockOf(in), f.handle(in.Fh)
	if h == nil || !mayBePresence(l) || l.Start != sqlitePresenceByte {
		return f.cfg.Service.Conflict(ctx, l)
	}
	h.triedFirst.Store(true)
	pause := retry.Backoff{First: 5 * time.Millisecond, Max: 100 * time.Millisecond}
	for began := time.Now(); ; {
		held, found, err := f.cfg.Service.Conflict(ctx, l)
		if err != nil || !found || h.hasNeighbour(l) {
			return held, found, err
		}
		name, is := h.inode.databaseName(in.Pid, l)
		if !is {
			return held, found, nil
		}
		if time.Since(began) > databaseWait || !pause.Wait(ctx) {
			return held, false, h.refuseDatabase(name)
		}
	}
}

// beginPresence comes before a lock is asked for, of whose bytes its owner holds none. If it works, the caller calls
// checkPresence after the grant, and end when it has kept the lock or given it back.
func (h *handle) beginPresence(ctx context.Context, thread uint32, l file.Lock) (end func(), _ error) {
	n := h.inode
	if mayBePresence(l) && l.Exclusive {
		h.triedFirst.Store(true)
	}
	if !mayBePresence(l) || l.Exclusive {
		return func() {}, nil
	}
	// A lock that is granted and given back would keep another process from being the first.
	if err := h.checkPresence(ctx, thread, l); err != nil {
		return nil, err
	}
	n.withPresence(func(p *presence) {
		if p.joining == nil {
			p.joining = map[uint64]bool{}
		}
		p.joining[l.Owner] = true
	})
	return func() { n.withPresence(func(p *presence) { delete(p.joining, l.Owner) }) }, nil
}

// checkPresence refuses a shared presence lock unless the file's content was built on h's connection.
func (h *handle) checkPresence(ctx context.Context, thread uint32, l file.Lock) error {
	n := h.inode
	if !mayBePresence(l) {
		return nil
	}
	if l.Exclusive {
		n.withPresence(func(p *presence) { p.rebuiltBy = h.view })
		return nil
	}
	// Both databases try to be the first before they join. That call may have gone to an earlier daemon.
	if !h.triedFirst.Load() && !h.isInherited() || h.hasNeighbour(l) {
		return nil
	}
	name, is := n.databaseName(thread, l)
	if !is {
		return nil
	}
	// The process that kept the caller from being the first may have been a neighbour that has just left.
	ours := false
	n.withPresence(func(p *presence) { ours = p.rebuiltBy == h.view })
	if ours {
		l.Exclusive = true
		if held, found, err := h.view.cfg.Service.Conflict(ctx, l); err != nil || !found || held.PID != 0 {
			return err
		}
	}
	return h.refuseDatabase(name)
}

func (n *inode) withPresence(use func(*presence)) {
	n.locking <- struct{}{}
	defer func() { <-n.locking }()
	use(&n.presence)
}

// hasNeighbour tells whether another owner on h's connection holds the presence lock l, and was allowed to.
func (h *handle) hasNeighbour(l file.Lock) (found bool) {
	h.inode.withPresence(func(p *presence) {
		for theirs, through := range h.inode.owners {
			theirs.Start, theirs.End = l.Start, l.End
			if through.view == h.view && !theirs.Flock && theirs.Owner != l.Owner && !p.joining[theirs.Owner] {
				found = found || h.view.cfg.Service.Holds(theirs)
			}
		}
	})
	return found
}

// databaseName tells whether l is a presence lock, by the name under which a thread has the file open. If the thread
// cannot be inspected, the byte and the size have to do.
func (n *inode) databaseName(thread uint32, l file.Lock) (name string, is bool) {
	suffixes, plausible := []string{"-shm"}, true
	if l.Start == lmdbPresenceByte {
		suffixes, plausible = []string{"/lock.mdb"}, n.attr().Size >= lmdbLeastBytes
		if plausible {
			suffixes = append(suffixes, "-lock")
		}
	}
	process, err := procfs.NewProc(int(thread))
	if err != nil {
		return n.ino.String(), plausible
	}
	descriptors, err := process.FileDescriptors()
	if err != nil {
		return n.ino.String(), plausible
	}
	for _, fd := range descriptors {
		name, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", thread, fd))
		name = strings.TrimSuffix(name, " (deleted)") // also after a lookup that has failed
		if !slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(name, s) }) {
			continue
		}
		info, err := process.FDInfo(fmt.Sprint(fd))
		if err == nil && (info.Ino == "" || info.Ino == strconv.FormatUint(uint64(n.ino), 10)) { // from Linux 5.14 on
			return pathIn(process, name), true
		}
	}
	return "", false
}

func (h *handle) refuseDatabase(name string) error {
	return h.refuseSharing(dc.Errorf(dc.Busy, "lock", name,
		"the database is open in another task, on the host or on another node, which share no mapped memory with "+
			"this process; SQLite in WAL mode and LMDB need that, so run their users in one task, "+
			"or use PRAGMA journal_mode=DELETE"))
}

// leaveDatabase comes before an owner gives up all its locks, which it has taken through h. The next user of a database
// rebuilds the mapped file from the others, and SQLite closes its log only afterwards. So what the same task has
// written in that directory is published first.
func (h *handle) leaveDatabase(ctx context.Context, all file.Lock) {
	holds := func(at uint64) bool {
		all.Start, all.End = at, at
		return h.view.cfg.Service.Holds(all)
	}
	if all.Flock || !h.pages.Follows() || !holds(sqlitePresenceByte) && !holds(lmdbPresenceByte) || holds(file.LockEnd) {
		return
	}
	dir, byTask := h.inode.attr().Parent, func(w writer) bool { return w.task == h.task }
	// After a failure, commits that were not synced may be missing, as after a crash.
	_ = h.view.flushWhere(ctx, func(n *inode) bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		return n != h.inode && n.last.Parent == dir && slices.ContainsFunc(n.writers, byTask)
	})
}
