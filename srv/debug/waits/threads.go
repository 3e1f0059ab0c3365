package waits

import (
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/srv/dc/span"
	"missingos/srv/debug/waits/waitspb"
	"missingos/srv/proc"
	"missingos/srv/proc/host"
)

// hiddenPath stands for a path that the policy does not let the caller read.
const hiddenPath = "(hidden)"

// thread says what a thread waits for, and who on this node can end that.
func (c *sampler) thread(ctx context.Context, s *host.Sample, t host.Thread) *waitspb.Thread {
	if w, ok := c.requests[t.ID]; ok {
		return c.request(w)
	}
	out := &waitspb.Thread{Id: uint32(t.ID), Version: uint64(t.Switches), Uncertain: t.Call.Timed}
	kind := Other
	switch t.Call.Kind {
	case host.CallNone:
		kind = Running
	case host.CallSleep:
		kind = Sleep
	case host.CallFutex:
		// In Go only the runtime's monitor has a timeout here. The program's timers are waited for in epoll.
		kind, out.Wakers, out.Uncertain = Thread, []uint32{uint32(s.PID)}, t.Call.Timed && !isGo(s)
	case host.CallChild:
		kind = c.awaitedChildren(ctx, s, t, out)
	case host.CallSignal:
		if kind = Signal; s.Caught&(1<<(unix.SIGCHLD-1)) != 0 && len(s.Children) > 0 { // as timeout(1) waits
			kind = c.awaitedChildren(ctx, s, t, out)
		}
	case host.CallRead, host.CallWrite, host.CallAccept, host.CallPoll:
		kind = c.awaitedFiles(ctx, s, t, out)
	}
	if out.Kind = string(kind); kind == Other {
		out.Object = t.Function
	}
	return out
}

func (c *sampler) request(w fs.Wait) *waitspb.Thread {
	out := &waitspb.Thread{Id: w.Thread, Version: w.Unique, Kind: string(Read), Object: hiddenPath}
	visible := c.viewer.Reads(w.Path)
	if visible {
		out.Object = proc.Escape(span.Root + "/" + w.Path)
	}
	if w.Lock != nil {
		if out.Kind = string(Lock); visible { // the id has the name
			out.Lock = encodeLock(*w.Lock)
		}
	}
	return out
}

func (c *sampler) awaitedChildren(ctx context.Context, s *host.Sample, t host.Thread, out *waitspb.Thread) Kind {
	except := func(unrelated func(*host.Sample) bool) []int {
		return slices.DeleteFunc(slices.Clone(s.Children), func(pid int) bool {
			child := c.sample(ctx, pid)
			return child != nil && unrelated(child)
		})
	}
	children := s.Children
	if t.Call.Child != 0 {
		children = except(func(child *host.Sample) bool { return child.InnerPID != t.Call.Child })
	} else if isShell(s) { // it asks for any child, but goes on only when its command has ended
		if foreground := except(inBackground); len(foreground) > 0 {
			children = foreground
		} else {
			out.Uncertain = t.Suspended // it is in `wait`, or was frozen just as its command ended
		}
	}
	out.Wakers = c.want(children)
	return Child
}

func (c *sampler) awaitedFiles(ctx context.Context, s *host.Sample, t host.Thread, out *waitspb.Thread) Kind {
	call, pipes := t.Call.Kind, 0
	for _, fd := range t.Call.Files {
		f := s.Files[fd]
		var writers []int
		if f.IsPipe() {
			pipes++
			writers = c.writers(ctx, s, f)
		} else if socket := c.socket(s, f); socket != nil && len(out.Sockets) < MaxListed {
			out.Sockets = append(out.Sockets, socket)
		}
		out.Wakers = append(out.Wakers, c.want(writers)...)
		out.Uncertain = out.Uncertain || len(writers) == 0
	}
	switch {
	case len(out.Sockets) > 0:
		out.Uncertain = call != host.CallRead || t.Suspended
		return Socket
	case pipes == len(t.Call.Files):
		return Pipe
	case call == host.CallPoll:
		return Poll
	}
	return Other
}

// writers returns the processes that can write to a pipe that s reads. It returns none outside tasks, and if s can
// itself, as a signal handler may.
func (c *sampler) writers(ctx context.Context, s *host.Sample, pipe host.OpenFile) []int {
	writes := func(f host.OpenFile) bool { return f.Target == pipe.Target && f.Flags&unix.O_ACCMODE != unix.O_RDONLY }
	if countFiles(s, writes) > 0 {
		return nil
	}
	return c.having(ctx, c.pids[c.taskOf[s.PID]], writes)
}
