package datafs

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/host"
	"missingos/fs/internal/mounts"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// FUSE does not report mmap(2), so the daemon looks in /proc for who maps a file.

// mapsTimeout bounds a look at the mappings of all processes. Each waits for a lock that a page fault may hold.
const mapsTimeout = 5 * time.Second

// mapsKept is how long an addressSpace is believed.
const mapsKept = 100 * time.Millisecond

// maxUnlockMapsBytes is how much of a process's list of mappings an unlock reads. More would cost more than a drop.
const maxUnlockMapsBytes = 64 * dc.KiB

// sharedMemory matches the paths of mappings that are on no FUSE mount, although their major number is 0 too.
var sharedMemory = regexp.MustCompile(`^(/dev/|/SYSV|/memfd:|[^/])`)

// An addressSpace is what was found in a process of some size.
type addressSpace struct {
	thread    uint32
	size      string
	at        time.Time
	lacksFile bool
}

// lacksMapping tells that no stores can have been made under l, which a thread gives up. Most programs that lock a file
// never map it. It takes a bounded time, and is false in doubt.
func (h *handle) lacksMapping(ctx context.Context, thread uint32, l file.Lock) bool {
	if h.view.guest && !h.pages.HasCached() { // its reads and writes leave no pages, so some process of it maps the file
		return false
	}
	if l.End == file.LockEnd && l.Start == 0 && !h.wrote.Swap(false) && h.othersMayMap(thread) {
		return false
	}
	// The mappings are read again only when their total size changes.
	sizes, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", thread))
	size, _, _ := strings.Cut(string(sizes), " ")
	found := h.addressSpace.Load()
	if found == nil || found.thread != thread || found.size != size || time.Since(found.at) >= mapsKept {
		found = &addressSpace{thread, size, time.Now(), listLacks(ctx, thread, h.inode.ino)}
		h.addressSpace.Store(found)
	}
	return found.lacksFile
}

// othersMayMap tells whether a thread may have locked h for a process that maps the file through any handle.
func (h *handle) othersMayMap(thread uint32) bool {
	if h.opener != thread || !h.pageUse().Maps || h.pages.MappableHandles() > 1 {
		return true
	}
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", thread))
	return err != nil || len(children) > 0
}

// listLacks tells that a thread has few mappings, and no shared one of a file. One that cannot be written counts,
// since mprotect(2) may have followed the stores.
func listLacks(ctx context.Context, thread uint32, ino file.Ino) bool {
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	var list []byte
	_, err := chans.Await(ctx, 0, func() error {
		f, err := os.Open(fmt.Sprintf("/proc/%d/maps", thread))
		if err != nil {
			return err
		}
		defer f.Close()
		list, err = io.ReadAll(io.LimitReader(f, maxUnlockMapsBytes))
		return err
	})
	if err != nil || len(list) == 0 || len(list) == maxUnlockMapsBytes {
		return false
	}
	number := strconv.FormatUint(uint64(ino), 10)
	for line := range strings.Lines(string(list)) {
		if !strings.Contains(line, number) {
			continue
		}
		fields := strings.Fields(line) // addresses, permissions, offset, device, inode
		if len(fields) > 4 && fields[4] == number && strings.HasSuffix(fields[1], "s") {
			return false
		}
	}
	return true
}

func (f *FS) heldLocks(ino file.Ino) []file.Lock {
	if f.lockLister == nil {
		return nil
	}
	return f.lockLister.HeldLocks(ino)
}

// mapsShared tells whether a thread has a shared mapping of a file. known is false if it cannot be inspected soon.
func mapsShared(ctx context.Context, thread uint32, ino file.Ino, onlyWritable bool) (maps, known bool) {
	process, err := procfs.NewProc(int(thread))
	if err != nil {
		return false, false
	}
	inspected, found := false, false
	err = eachMapping(ctx, dropWithin, procfs.Procs{process}, func(m *procfs.ProcMap) {
		inspected, found = true, found || m.Inode == uint64(ino) && m.Perms.Shared && (m.Perms.Write || !onlyWritable)
	})
	if err != nil {
		return false, false
	}
	return found, inspected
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
