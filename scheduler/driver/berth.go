package driver

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"missingos/scheduler/driver/shim"
)

// vacantFor is how long a berth waits for another task.
const vacantFor = 500 * time.Millisecond

// A berth is a shim, with the cgroups and the tree of its task. Tasks of one job may have it one after the other (docs/design/jobs.md#warm-sandboxes).
type berth struct {
	shim  identity
	pidfd *os.File   // of the shim; nil if it had ended before this daemon knew it
	conn  *shim.Conn // likewise
	tree  Tree
	tied  atomic.Bool

	tracker      Tracker // nil if there is none
	reapedMicros int64   // the processor time of its earlier tasks, if it has no cgroup to count that
}

// A vacancy is a berth whose task has ended.
type vacancy struct {
	last *Process
	next chan *Process // who takes it sends the next task, or nil if that has failed
}

func (b *berth) send(o shim.Order, fds ...int) error {
	if b.conn == nil {
		return os.ErrClosed
	}
	err := b.conn.Send(o, fds...)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		b.killShim()
	}
	return err
}

func (b *berth) tie(tied bool) error {
	b.tied.Store(tied)
	return b.send(shim.Order{Tied: &tied})
}

func (b *berth) hold(pidfd int) {
	_ = unix.SetNonblock(pidfd, true)
	b.pidfd = os.NewFile(uintptr(pidfd), "shim")
}

func (b *berth) killShim() {
	if raw, err := b.pidfd.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.PidfdSendSignal(int(fd), unix.SIGKILL, nil, 0) })
	}
}

// detach hangs up, so that the shim kills a task that holds locks, and ends follow.
func (b *berth) detach() {
	if b.conn == nil {
		return
	}
	b.conn.Close()
	wait := time.Duration(0)
	if b.tied.Load() {
		wait = 3 * time.Second // its locks are given up only after that
	}
	_ = b.pidfd.SetReadDeadline(time.Now().Add(wait))
}

// awaitShim blocks until the shim has gone (true) or is left alone.
func (b *berth) awaitShim() (gone bool) {
	if b.conn != nil {
		b.conn.Close()
	}
	return b.pidfd == nil || awaitExit(b.pidfd)
}

// awaitExit reaps a process and closes its pidfd. It returns false if that is closed first, or its deadline passes.
func awaitExit(pidfd *os.File) bool {
	defer pidfd.Close()
	raw, err := pidfd.SyscallConn()
	return err == nil && raw.Read(func(fd uintptr) bool {
		n, err := 0, error(unix.EINTR)
		for err == unix.EINTR {
			n, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		}
		if n > 0 {
			_ = unix.Waitid(unix.P_PIDFD, int(fd), nil, unix.WEXITED, nil) // if it is this daemon's child
		}
		return n > 0
	}) == nil
}

// follow sees the task to its end, and those that come after it in its berth, or until the driver is closed.
func (p *Process) follow() {
	d := p.driver
	d.enter(p)
	d.follows.Go(func() {
		for p.hear() && p.vacate() {
			next := d.offer(p)
			if next == nil {
				p.killShim()
				break
			}
			p = next
		}
		gone := p.awaitShim()
		p.timers.Close()
		if p.tree != nil {
			if left := p.tree.Close(); !gone {
				_ = os.WriteFile(p.path(treeFile), left, 0o600) // without it the task's open files are stale, as after a crash
			}
		}
		if gone && p.tracker != nil {
			p.tracker.SetAttempt(nil)
		}
		if gone && !p.vacated {
			p.inquire()
		}
		if gone && p.bury() && !p.vacated && p.closeDisks() {
			p.announce(func(e Extension) func(*Process) { return e.Ending })
			d.leave(p)
			p.removeStepChanges()
		}
	})
}

func (d *Driver) enter(p *Process) {
	p.startTrace()
	if tree, ok := p.tree.(timedTree); ok {
		tree.SetTimers(p.timers)
	}
	p.track()
	d.mu.Lock()
	d.live[p.name] = p
	if !p.Sandbox {
		d.unsandboxed.Add(1)
	}
	d.mu.Unlock()
	if p.adopted {
		p.checkMemory()
	}
	if p.tree != nil && p.lost() != "" { // its tree was served before Kill could find it
		p.Abort()
	}
	p.announce(func(e Extension) func(*Process) { return e.Began })
}

func (d *Driver) leave(p *Process) {
	p.announce(func(e Extension) func(*Process) { return e.Ended })
	d.cfg.Spans.EndTask(p.trace)
	d.images.Cache().Drop(&p.images)
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.live, p.name)
	if !p.Sandbox {
		d.unsandboxed.Add(-1)
	}
	close(p.done)
}

// touch tells whether the berth is still the task's, and sees to it that no other gets it then.
func (p *Process) touch() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.touched = true
	return !p.vacated
}

// vacate parts a task that has ended from its berth, if that is as good as new. From then on nothing that is done to the task reaches it.
func (p *Process) vacate() bool {
	if p.tree != nil && !p.tree.Idle() || p.Group.oom() {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.vacated = !p.touched
	return p.vacated
}

// offer ends a task and waits for another to take its berth; nil if none does.
func (d *Driver) offer(last *Process) *Process {
	v := &vacancy{last, make(chan *Process, 1)}
	d.mu.Lock()
	d.vacant = append(d.vacant, v)
	d.mu.Unlock()
	d.leave(last)
	select {
	case p := <-v.next:
		return p
	case <-time.After(vacantFor):
	case <-d.closing:
	}
	if d.take(func(other *vacancy) bool { return other == v }) != nil {
		return nil
	}
	return <-v.next
}

func (d *Driver) take(suits func(*vacancy) bool) *vacancy {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i, v := range slices.Backward(d.vacant) {
		if suits(v) {
			d.vacant = slices.Delete(d.vacant, i, i+1)
			return v
		}
	}
	return nil
}

// berthFiles go from one task's directory to the next's.
var berthFiles = []string{socketFile, shim.WorkDir, shim.TempDir, shim.VarDir, identityFile}

// succeed gives a task a vacant berth, and tells whether there was one that worked.
func (p *Process) succeed(t *Task) bool {
	v := p.driver.take(func(v *vacancy) bool {
		last := v.last.Task()
		return last.Attempt.Job == t.Attempt.Job && bytes.Equal(last.Text, t.Text) && last.Sbatch == t.Sbatch &&
			proto.Equal(last.Owner, t.Owner) && last.Contained == t.Contained && last.Home == t.Home &&
			sameDevices(last, t) &&
			reflect.DeepEqual(last.Via, t.Via) // the tree keeps the first Via
	})
	if v == nil {
		return false
	}
	if p.moveIn(t, v.last) != nil {
		for _, name := range berthFiles {
			_ = os.RemoveAll(p.path(name))
		}
		v.next <- nil
		return false
	}
	p.berth = v.last.berth
	p.driver.enter(p)
	v.next <- p
	return true
}

func (p *Process) moveIn(t *Task, last *Process) error {
	p.record, t.RootID = last.record, last.RootID
	p.record.Task, p.Env, p.SpentMicros = t, nil, p.Group.cpu()
	p.describe(nil)
	if err := cmp.Or(p.provideAccounts(), writeJSON(p.path(shim.BriefFile), &p.record)); err != nil {
		return err
	}
	for _, name := range berthFiles {
		absent := name == shim.TempDir && !p.Sandbox || name == shim.VarDir && p.RuntimeDir == ""
		if err := unix.Rename(last.path(name), p.path(name)); err != nil && !absent {
			return err
		}
	}
	dir, err := unix.Open(p.dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	return last.send(shim.Order{Next: &shim.Next{Command: p.Command, Env: p.Env}}, dir)
}
