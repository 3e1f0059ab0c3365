package datafs

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/mountthread"
	"missingos/fs/internal/selfcall"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// moveTries is how often a moved directory is looked up: the kernel refuses to move it while a rename is under way.
const moveTries = 5

// A pathWalker is the thread that looks moved directories up. On a worker it does that as one of the mount's users.
type pathWalker struct {
	mountthread.Thread
	visitors sync.Map // the local uids that have looked something up under a login
	as       atomic.Pointer[dc.Principal]
}

// visit notes the caller of a request to a worker's mount, and gives the walker's own requests their user.
func (w *pathWalker) visit(ctx context.Context, h *fuse.InHeader) context.Context {
	if as := w.as.Load(); as != nil && w.Is(h.Pid) {
		return dc.WithPrincipal(ctx, *as)
	}
	if p, _ := dc.PrincipalOf(ctx); h.Opcode == opLookup && p.Via != nil && p.Via.Login != 0 {
		w.visitors.LoadOrStore(h.Uid, nil)
	}
	return ctx
}

// pathOf finds the path of a directory, on a worker as the first user who can.
func (f *FS) pathOf(ctx context.Context, moves Moves, ino file.Ino) string {
	if !f.cfg.Worker {
		return moves.Path(ctx, ino)
	}
	for uid := range f.walker.visitors.Range {
		p := f.door.Principal(&fuse.InHeader{Caller: fuse.Caller{Owner: fuse.Owner{Uid: uid.(uint32)}}})
		if p.Via == nil || p.Via.Login == 0 {
			f.walker.visitors.Delete(uid)
		} else if name := moves.Path(dc.WithPrincipal(ctx, p), ino); name != "" {
			f.walker.as.Store(&p)
			return name
		}
	}
	return ""
}

// followMoves has the kernel look up each directory that it knows and another node has renamed, under its new path.
// getcwd(3) is answered from the kernel's own tree of names, which only a lookup puts right.
func (f *FS) followMoves(ctx context.Context, moves Moves) {
	for {
		select {
		case <-ctx.Done():
			return
		case ino := <-moves.Moved():
			if f.kernel.Knows(ino) {
				f.followMove(ctx, moves, ino)
			}
		}
	}
}

func (f *FS) followMove(ctx context.Context, moves Moves, ino file.Ino) {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	for try := 1; ; try++ {
		name := f.pathOf(ctx, moves, ino)
		if name == "" {
			return
		}
		err := f.walker.Open(ctx, selfcall.Call{Dir: []byte(f.cfg.Path), Name: []byte(name), Walk: true})
		if !errors.Is(err, unix.ESTALE) || try == moveTries {
			return // the next lookup by anybody does the same
		}
		time.Sleep(kernelcache.KeptFor)
	}
}
