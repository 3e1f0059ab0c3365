package datafs

import (
	"context"
	"fmt"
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

// Two connections cannot share pages, so only one at a time may map a file for writing
// (docs/design/mount.md#shared-memory). FUSE does not report mmap(2), so the daemon looks in /proc. It does that only
// while two connections have the file open for reading and writing.

// mapsTimeout bounds a look at the mappings of all processes. Each waits for a lock that a page fault may hold.
const mapsTimeout = 5 * time.Second

// sharedMemory matches the paths of mappings that are on no FUSE mount, although their major number is 0 too.
var sharedMemory = regexp.MustCompile(`^(/dev/|/SYSV|/memfd:|[^/])`)

// admitMapping comes before a thread gets a page or a lock through h. It refuses a second writable mapping.
func (h *handle) admitMapping(ctx context.Context, thread uint32) error {
	if h.pages.Rival() == nil {
		return nil
	}
	own := findMappingOf(ctx, int(thread), h.view.writableMapping(h.inode.ino))
	if own == nil { // a thread that cannot be inspected hears of it when its pages are written back
		return nil
	}
	return h.takeMapping(ctx, own.path)
}

// takeMapping gets h's connection the right to store through mappings, unless another connection uses that right.
func (h *handle) takeMapping(ctx context.Context, name string) error {
	n := h.inode
	for rival := h.pages.Rival(); rival != nil; rival = h.pages.Rival() {
		theirs, err := n.findMapper(ctx, rival.Key)
		if err != nil {
			return h.refuseSharing(dc.Errorf(dc.Busy, "mmap", name,
				"cannot tell whether another task or the host has the file mapped for writing: %v", err))
		}
		if theirs != nil {
			return h.refuseSharing(dc.Errorf(dc.Busy, "mmap", name,
				"%s has the file mapped for writing, and tasks share no memory with each other or with the host; "+
					"run both programs in one task, or use write(2)", rival.Key.describeProcess(theirs.pid)))
		}
		if h.pages.TakeOver(rival) {
			n.inBackground(rival, n.dropPages)
		}
	}
	return nil
}

// findMapper finds a writable mapping of the file through a connection, or nil. It begins with the process that it
// found last, because a refusal must be quick: a signal makes a page fault begin again, and Go sends one every 10 ms.
func (n *inode) findMapper(ctx context.Context, view *FS) (*mapping, error) {
	selected := view.writableMapping(n.ino)
	if found := findMappingOf(ctx, int(n.lastMapper.Load()), selected); found != nil {
		return found, nil
	}
	found, err := findAnyMapping(ctx, selected)
	if found != nil {
		n.lastMapper.Store(int64(found.pid))
	}
	return found, err
}

func (f *FS) describeProcess(pid int) string {
	if f.guest {
		return fmt.Sprintf("a task on this node (process %d of the host)", pid)
	}
	return fmt.Sprintf("process %d of the host", pid)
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

// writableMapping gives what selects the shared writable mappings of a file through this connection.
func (f *FS) writableMapping(ino file.Ino) func(*procfs.ProcMap) bool {
	device, err := mounts.DeviceOf(f.pages.root) // it fails for a task that has ended
	return func(m *procfs.ProcMap) bool {
		return err == nil && m.Dev == device && m.Inode == uint64(ino) && m.Perms.Shared && m.Perms.Write
	}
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
	_, err := findAnyMapping(ctx, func(m *procfs.ProcMap) bool {
		if unix.Major(m.Dev) == 0 && (m.Perms.Shared || !onlyShared) && !sharedMemory.MatchString(m.Pathname) {
			inos[file.Ino(m.Inode)] = append(inos[file.Ino(m.Inode)], m.Dev)
		}
		return false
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

// A mapping is one that was found in /proc.
type mapping struct {
	pid  int
	path string
}

// findMappingOf is findMapping for one process or thread. It gives nil also if that cannot be inspected soon.
func findMappingOf(ctx context.Context, pid int, selected func(*procfs.ProcMap) bool) *mapping {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	found, _ := findMapping(ctx, procfs.Procs{process}, selected)
	return found
}

// findAnyMapping is findMapping for all processes.
func findAnyMapping(ctx context.Context, selected func(*procfs.ProcMap) bool) (*mapping, error) {
	processes, err := host.Processes()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, mapsTimeout)
	defer cancel()
	return findMapping(ctx, processes, selected)
}

// findMapping gives the first mapping that is selected, or nil. After an error, selected may still be called.
func findMapping(ctx context.Context, in procfs.Procs, selected func(*procfs.ProcMap) bool) (*mapping, error) {
	var found *mapping
	_, err := chans.Await(ctx, 0, func() error {
		for _, process := range in {
			all, _ := process.ProcMaps() // it may have ended
			if i := slices.IndexFunc(all, selected); i >= 0 {
				found = &mapping{process.PID, pathIn(process, all[i].Pathname)}
				return nil
			}
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}

// pathIn turns a path from /proc into the one that the process uses, which may have another root.
func pathIn(process procfs.Proc, path string) string {
	root, _ := process.RootDir()
	return strings.TrimPrefix(path, strings.TrimSuffix(root, "/"))
}
