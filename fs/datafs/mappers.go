package datafs

import (
	"context"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/host"
	"missingos/fs/internal/mounts"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// FUSE does not report mmap(2), so the daemon looks in /proc for who maps a file.

// mapsTimeout bounds a look at the mappings of all processes. Each waits for a lock that a page fault may hold.
const mapsTimeout = 5 * time.Second

// mapsKept is how long an addressSpace is believed.
const mapsKept = 100 * time.Millisecond

// sharedMemory matches the paths of mappings that are on no FUSE mount, although their major number is 0 too.
var sharedMemory = regexp.MustCompile(`^(/dev/|/SYSV|/memfd:|[^/])`)

// An addressSpace is a process that was found without a shared mapping of a file.
type addressSpace struct {
	thread uint32
	size   string
	at     time.Time
}

// releaseStores comes before a thread gives up bytes of l. What it has stored under an exclusive lock is written back,
// since a holder on another node could not ask for that.
func (h *handle) releaseStores(ctx context.Context, thread uint32, l file.Lock) error {
	f, n := h.view, h.inode
	exclusive := func(held file.Lock) bool { return held.Exclusive && held.SameHolder(l) && held.Overlaps(l) }
	if !h.pages.MayHaveStores() || !f.reachesPages() || f.member(n.ino) != nil ||
		!slices.ContainsFunc(f.heldLocks(n.ino), exclusive) {
		return nil
	}
	if f.guest && !h.pages.HasCached() { // its reads and writes leave no pages, so some process of it maps the file
		return n.dropPages(ctx, h.pages)
	}
	if l.End == file.LockEnd && l.Start == 0 && !h.wrote.Swap(false) && h.othersMayMap(thread) {
		return n.dropPages(ctx, h.pages)
	}
	// Most programs that lock a file never map it. Their mappings are read again only when their total size changes.
	sizes, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", thread))
	size, _, _ := strings.Cut(string(sizes), " ")
	if was := h.notMapping.Load(); was != nil && was.thread == thread && was.size == size &&
		time.Since(was.at) < mapsKept {
		return nil
	}
	if !mayMap(ctx, thread, n.ino, false) { // mprotect(2) may have followed the stores
		h.notMapping.Store(&addressSpace{thread, size, time.Now()})
		return nil
	}
	return n.dropPages(ctx, h.pages)
}

// othersMayMap tells whether a thread may have locked h for a process that maps the file through any handle.
func (h *handle) othersMayMap(thread uint32) bool {
	if h.opener != thread || !h.pageUse().Maps || h.pages.MappableHandles() > 1 {
		return true
	}
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", thread))
	return err != nil || len(children) > 0
}

func (f *FS) heldLocks(ino file.Ino) []file.Lock {
	if f.lockLister == nil {
		return nil
	}
	return f.lockLister.HeldLocks(ino)
}

// refuseStores is for pages in which one of some other connections has stored to the same bytes. Few programs call
// msync, so the next fault fails too, and a task is ended. The kernel does not say whose stores it writes back, so that
// holds for all that could map the file. A program outside tasks may end unaware, so then the others' tasks end too.
func (h *handle) refuseStores(others []*FS) error {
	f := h.view
	f.mu.Lock()
	handles := slices.Collect(maps.Values(f.handles))
	f.mu.Unlock()
	for _, user := range handles {
		if user.inode != h.inode || !user.pageUse().Maps {
			continue
		}
		user.clashed.Store(true)
		user.task.end(lostStores)
		for _, other := range others {
			if user.task == nil && h.inode.pages.Conn(other) != nil {
				other.task.Load().end(lostStores)
			}
		}
	}
	return h.clashError()
}

func (h *handle) clashError() error {
	return h.refuseSharing(dc.Errorf(dc.Conflict, "mmap", h.inode.ino.String(),
		"another task or the host has stored to the same bytes, and they share no memory with this process; "+
			"lock the file around such stores, or run both programs in one task"))
}

// refuseSharing returns err. A task may not live to read its own .dc/errors, so that of the node gets a line too.
func (h *handle) refuseSharing(err error) error {
	if h.view.guest {
		header := h.by.header
		header.Unique = 0 // it is no request of that connection
		ctx, stop := h.view.own.door.Context(nil, &header, dc.OpTimeout)
		defer stop()
		synth.Report(ctx, err)
	}
	return err
}

// mayMap tells whether a thread has a shared mapping of a file, or cannot be inspected soon.
func mayMap(ctx context.Context, thread uint32, ino file.Ino, onlyWritable bool) bool {
	process, err := procfs.NewProc(int(thread))
	if err != nil {
		return true
	}
	inspected, found := false, false
	err = eachMapping(ctx, dropWithin, procfs.Procs{process}, func(m *procfs.ProcMap) {
		inspected, found = true, found || m.Inode == uint64(ino) && m.Perms.Shared && (m.Perms.Write || !onlyWritable)
	})
	return err != nil || !inspected || found
}

// mappedInodes has the devices on which each inode number is mapped. Some are of other file systems.
type mappedInodes map[file.Ino][]uint64

// through tells whether a file is mapped through a connection, or through any if that cannot be told.
func (m mappedInodes) through(view *FS, ino file.Ino) bool {
	if m[ino] == nil {
		return false
	}
	device, err := mounts.DeviceOf(view.pages.root)
	return err != nil || slices.Contains(m[ino], device)
}

// mappedFiles gives what any process has mapped.
func mappedFiles(ctx context.Context, onlyShared bool) (mappedInodes, error) {
	processes, err := host.Processes()
	if err != nil {
		return nil, err
	}
	inos := mappedInodes{}
	err = eachMapping(ctx, mapsTimeout, processes, func(m *procfs.ProcMap) {
		if unix.Major(m.Dev) == 0 && (m.Perms.Shared || !onlyShared) && !sharedMemory.MatchString(m.Pathname) {
			inos[file.Ino(m.Inode)] = append(inos[file.Ino(m.Inode)], m.Dev)
		}
	})
	if err != nil {
		return nil, err
	}
	return inos, nil
}

// canInspect tells whether /proc shows the daemon the mappings of the process that has made an open.
func canInspect(o *opener) bool {
	return o.header.Pid != 0 && (os.Geteuid() == 0 || os.Geteuid() == int(o.header.Uid))
}

// eachMapping visits the mappings of processes. After an error, visit may still be called.
func eachMapping(ctx context.Context, timeout time.Duration, in procfs.Procs, visit func(*procfs.ProcMap)) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := chans.Await(ctx, 0, func() error {
		for _, process := range in {
			all, _ := process.ProcMaps() // it may have ended
			for _, m := range all {
				visit(m)
			}
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		return nil
	})
	return err
}

// pathIn turns a path from /proc into the one that the process uses, which may have another root.
func pathIn(process procfs.Proc, path string) string {
	root, _ := process.RootDir()
	return strings.TrimPrefix(path, strings.TrimSuffix(root, "/"))
}
