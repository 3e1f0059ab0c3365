package datafs

import (
	"context"
	"errors"
	"os"
	"strconv"
	"strings"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/datafs/internal/mountthread"
	"missingos/fs/internal/selfcall"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A pageDropper has the kernel drop its pages of a file, by opening the file through the mount (see [FS.Open]).
//
// FUSE's notification for that would be plainer, and can make the daemon unkillable. Dropping waits, deaf to signals, for pages that are being read. If the daemon
// is killed then, those reads end only when /dev/fuse is closed, and the waiting thread keeps it open. So it is done by a thread with a table of
// descriptors of its own, which does not have /dev/fuse. That thread alone finds files by their numbers, under
// selfcall.PagesName.
type pageDropper struct {
	mountthread.Thread
	root string // where the connection is mounted

	start sync.Once
	life  context.Context // nil if it was closed before its start
	stop  context.CancelFunc

	probe     sync.Once // see canDropPages
	reachable bool
	device    uint64
	readAhead sync.Once // see preparePages

	quiet quietReaders
}

// CallsMount tells whether the daemon waits for a call of its own on this connection, which must then be served.
func (f *FS) CallsMount() bool {
	return f.pages.Busy() || !f.guest && f.walker.Busy() || f.kernel.HasWaiters()
}

// startThread starts t, which ends with ctx.
func (f *FS) startThread(ctx context.Context, t *mountthread.Thread) {
	t.Start(ctx, mountthread.Config{Shim: f.cfg.Shim, Door: f.door, Log: f.cfg.Log, Done: &f.done})
}

// LookupDropped answers a lookup in the connection's root, if the name is one that only the dropper finds.
func (f *FS) LookupDropped(
	cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut,
) (_ fuse.Status, answered bool) {
	number, answered := strings.CutPrefix(name, selfcall.PagesName)
	ino, err := strconv.ParseUint(number, 10, 64)
	if !answered || err != nil || !f.pages.Is(h.Pid) {
		return fuse.ENOENT, answered
	}
	a, st := f.statDropped(cancel, h, file.Ino(ino))
	fuseattr.FillEntry(f.door.Guest(), out, a)
	return st, true
}

// statDropped gives the attributes for a request of the dropper.
func (f *FS) statDropped(cancel <-chan struct{}, h *fuse.InHeader, ino file.Ino) (file.Attr, fuse.Status) {
	ctx, stop := f.req.Context(cancel, h, f.req.Timeout())
	defer stop()
	n := f.open(ino)
	if n != nil {
		ctx, _ = n.asUser(ctx)
	}
	var a file.Attr
	var err error
	if n != nil && n.cutOff.Load() { // the kernel asks again before it uses them for anybody else
		a = n.saw(n.attr())
	}
	if !a.IsRegular() { // no attributes are known right after a restart or a loss of changes
		if a, err = f.cfg.Service.Stat(ctx, ino, 0); err == nil && n != nil {
			a, err = n.settled(ctx, a)
		}
	}
	if err == nil && n != nil {
		if p := n.pages.Conn(f); p != nil && p.Withholds() {
			f.kernel.Discard(ino)
			return a, f.req.Status(ctx, err)
		}
	}
	if err == nil {
		f.kernel.Told(h.Pid, a)
	}
	return a, f.req.Status(ctx, err)
}

// dropPagesOf blocks until the pages are gone, or ctx ends. The caller must hold nothing that a request of the kernel
// may wait for. wake is as in a selfcall.Call.
func (f *FS) dropPagesOf(ctx context.Context, ino file.Ino, wake ...int) error {
	if !f.reachesPages() {
		return dropError(ino, errors.New("the daemon cannot reach the task's mount"))
	}
	p := &f.pages
	f.startDropper() // few tasks ever need it
	if p.life == nil {
		return dropError(ino, errors.New("the connection is no longer served"))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.life, cancel)()
	name := strconv.AppendUint([]byte(selfcall.PagesName), uint64(ino), 10)
	err := p.Open(ctx, selfcall.Call{Dir: []byte(p.root), Name: name, Wake: wake})
	// A daemon that is not root cannot open what its user may not read: there the kernel's own check has to do.
	if errors.Is(err, unix.EACCES) && os.Geteuid() != 0 {
		return nil
	}
	if err == nil && wake == nil {
		f.task.Load().DroppedPages(ino)
	}
	return dropError(ino, err)
}

func (f *FS) startDropper() {
	p := &f.pages
	p.start.Do(func() {
		p.life, p.stop = context.WithCancel(f.life)
		f.startThread(p.life, &p.Thread)
	})
}

// close ends the dropper of a task's connection.
func (p *pageDropper) close() {
	if p.start.Do(func() {}); p.stop != nil {
		p.stop()
	}
}

func dropError(ino file.Ino, cause error) error {
	if cause == nil {
		return nil
	}
	return dc.Errorf(dc.Unavailable, "", ino.String(), "the kernel has not dropped old pages of the file: %w", cause)
}
