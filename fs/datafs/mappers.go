package datafs

import (
	"context"
	"os"
	"regexp"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/request"
	"missingos/fs/internal/caller"
	"missingos/fs/internal/mounts"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// FUSE does not report mmap(2), so the daemon looks in /proc for who maps a file.

// mapsKept is how long an addressSpace is believed.
const mapsKept = 100 * time.Millisecond

// maxUnlockMapsBytes is how much of a process's list of mappings an unlock reads. More would cost more than a drop.
const maxUnlockMapsBytes = 64 * dc.KiB

// sharedMemory matches the paths of mappings that are on no FUSE mount, although their major number is 0 too.
var sharedMemory = regexp.MustCompile(`^(/dev/|/SYSV|/memfd:|[^/])`)

// An addressSpace is what was found in a process of some size.
type addressSpace struct {
	thread    uint32
	size      uint64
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
	size := caller.MappedPages(thread)
	found := h.addressSpace.Load()
	if found == nil || found.thread != thread || found.size != size || time.Since(found.at) >= mapsKept {
		// A mapping that cannot be written counts, since mprotect(2) may have followed the stores.
		found = &addressSpace{thread: thread, size: size, at: time.Now()}
		found.lacksFile = caller.MapsShared(ctx, thread, uint64(h.inode.ino), false, maxUnlockMapsBytes) == caller.No
		h.addressSpace.Store(found)
	}
	return found.lacksFile
}

// othersMayMap tells whether a thread may have locked h for a process that maps the file through any handle.
func (h *handle) othersMayMap(thread uint32) bool {
	if h.opener() != thread || !h.pageUse().Maps || h.pages.MappableHandles() > 1 {
		return true
	}
	return caller.HasOwnChildren(thread) != caller.No
}

func (f *FS) heldLocks(ino file.Ino) []file.Lock {
	if f.lockLister == nil {
		return nil
	}
	return f.lockLister.HeldLocks(ino)
}

// mapsShared tells whether a thread has a shared mapping of a file. known is false if it cannot be inspected soon.
func mapsShared(ctx context.Context, thread uint32, ino file.Ino, onlyWritable bool) (maps, known bool) {
	answer := caller.MapsShared(ctx, thread, uint64(ino), onlyWritable, caller.NoLimit)
	return answer == caller.Yes, answer != caller.Unknown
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
	inos := mappedInodes{}
	err := caller.EachMappingOfAll(ctx, func(m caller.Mapping) {
		if unix.Major(m.Device) == 0 && (m.Shared || !onlyShared) && !sharedMemory.MatchString(m.Path) {
			inos[file.Ino(m.Inode)] = append(inos[file.Ino(m.Inode)], m.Device)
		}
	})
	if err != nil {
		return nil, err
	}
	return inos, nil
}

// canInspect tells whether /proc shows the daemon the mappings of the process that has made an open.
func canInspect(o *request.Opener) bool {
	return o.Header().Pid != 0 && (os.Geteuid() == 0 || os.Geteuid() == int(o.Header().Uid))
}
