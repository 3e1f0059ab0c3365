package driver

import (
	"context"
	"runtime"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// Go's runtime preempts with SIGURG, and with a pending signal cgroup v1 refuses a limit of memory.
func TestASignalDoesNotKeepALimitFromBeingSet(t *testing.T) {
	ways(t, plain, func(r *rig) {
		r.needsLimits()
		p := r.up("memory=32M", idleScript)
		dir, file := p.Group.V1["memory"], "memory.limit_in_bytes"
		if dir == "" {
			dir, file = p.Group.V2, "memory.max"
		}
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		var signalling sync.WaitGroup
		defer signalling.Wait()
		ctx, stop := context.WithCancel(r.Context())
		defer stop()
		thread := unix.Gettid()
		signalling.Go(func() {
			for ctx.Err() == nil {
				_ = unix.Tgkill(unix.Getpid(), thread, unix.SIGURG)
			}
		})
		for range 5000 {
			r.check(set(dir, file, 32*dc.MiB))
		}
		p.Abort()
		r.wait(p)
	})
}
