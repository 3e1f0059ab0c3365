package shim

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/follow"
	"missingos/srv/dc/chans"
)

// A forker is the thread from which all processes of the task are forked. Go cannot run code between fork and exec, so what they are to inherit is done
// to this thread: v1 cgroups, the bounding set, the filter of system calls.
type forker struct {
	brief  *Brief
	calls  chan func()
	cgroup *os.File
	old    []*os.File
	ready  bool
	// inImage is set for the thread of a step in an image.
	inImage bool
	closed  atomic.Bool
	// follower is nil without Brief.FollowMounts.
	follower *follow.Follower

	// In a task of several programs.
	reaper     *forker       // of a sibling
	gone       chan struct{} // closed when a sibling is to end
	forked     chan struct{} // wakes reapAlways
	sharedDirs []int
	ownRoot    bool   // its children see other files than the shim
	dir        string // where they start, if not where the task does

	mu      sync.Mutex // held across a fork, so that a child is known before it is reaped
	waiters map[int]chan unix.WaitStatus
	// orphans is nil unless runtimes are detaching; see keepOrphans.
	orphans   map[int]unix.WaitStatus
	detaching int

	reaping sync.Mutex // held by whoever waits for children

	counting sync.Mutex
	consumed Consumed
}

// open opens the cgroups while they can be seen, and starts the thread.
func (f *forker) open(b *Brief) (err error) {
	f.brief, f.calls, f.waiters = b, make(chan func()), map[int]chan unix.WaitStatus{}
	for _, dir := range b.OldCgroups {
		tasks, err := os.OpenFile(dir+"/tasks", os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		f.old = append(f.old, tasks)
	}
	if b.Cgroup != "" {
		f.cgroup, err = os.Open(b.Cgroup)
	}
	go f.serve()
	if err == nil && b.NestingProfile != "" {
		return f.onThread(func() error { return enterProfile(b.NestingProfile) })
	}
	return err
}

func (f *forker) serve() {
	runtime.LockOSThread()
	if unix.Gettid() == unix.Getpid() { // with the first thread, the whole shim would count as the task's, and be killed for its memory
		go f.serve()
		select {}
	}
	for {
		select {
		case call, ok := <-f.calls:
			if !ok {
				return
			}
			call()
		case <-f.gone:
			return
		}
	}
}

// onThread runs call on the thread.
func (f *forker) onThread(call func() error) error {
	done := make(chan error)
	select {
	case f.calls <- func() { done <- call() }:
		return <-done
	case <-f.gone:
		return errThreadEnded
	}
}

// confine runs on the thread, before its first fork.
func (f *forker) confine() error {
	for _, tasks := range f.old {
		if _, err := tasks.WriteString("0"); err != nil {
			return err
		}
	}
	b := f.brief
	if b.Contained {
		taskRoot := "/"
		if b.twoStages() {
			taskRoot = rootInSite
		}
		sockets := append(f.sockets(), b.Devices.sockets(taskRoot)...)
		if err := f.restrictSockets(taskRoot, b.Runtime != nil || b.Nested, sockets...); err != nil {
			return err
		}
	}
	if b.Sandbox && b.Runtime == nil && !b.twoStages() { // a runtime or second stage needs privileges, and drops them
		return dropPrivileges(nil, deniedCalls(b.Nested))
	}
	return nil
}

// fork starts a process in a session of its own. Its status comes on ended while reap runs.
func (f *forker) fork(command []string, stdio []int) (pid int, ended chan unix.WaitStatus, err error) {
	return f.forkWith(command, f.brief.Env, stdio, false)
}

// forkWith is fork with another environment. With terminal, stdio[0] becomes the controlling terminal.
func (f *forker) forkWith(command, env []string, stdio []int, terminal bool) (int, chan unix.WaitStatus, error) {
	attr := f.attributes(env, stdio, terminal)
	program, err := f.find(command[0])
	if err != nil {
		return 0, nil, err
	}
	return f.track(func() (pid int, err error) {
		err = f.onThread(func() (err error) {
			pid, err = f.forkHere(program, command, attr)
			return err
		})
		return pid, err
	})
}

func (f *forker) attributes(env []string, stdio []int, terminal bool) *syscall.ProcAttr {
	b := f.brief
	attr := &syscall.ProcAttr{Env: env, Dir: f.dir}
	attr.Sys = &syscall.SysProcAttr{Setsid: true, Setctty: terminal, Pdeathsig: syscall.SIGKILL}
	for _, fd := range stdio {
		attr.Files = append(attr.Files, uintptr(fd))
	}
	if b.Runtime != nil {
		attr.Env = nil // the task's is in the bundle, and must not steer a program that runs as root
	} else if os.Geteuid() == 0 {
		attr.Sys.Credential = &syscall.Credential{Uid: b.UID, Gid: b.GID, Groups: b.Groups}
	}
	if f.cgroup != nil {
		attr.Sys.UseCgroupFD, attr.Sys.CgroupFD = true, int(f.cgroup.Fd())
	}
	if b.CgroupView != nil { // its root is the cgroups that the child begins in
		attr.Sys.Cloneflags = unix.CLONE_NEWCGROUP
	}
	return attr
}

// track calls fork, and has reap send the child's status on ended.
func (f *forker) track(fork func() (int, error)) (pid int, ended chan unix.WaitStatus, err error) {
	if f.reaper != nil {
		return f.reaper.track(fork)
	}
	defer chans.Wake(f.forked)
	f.mu.Lock()
	defer f.mu.Unlock()
	// The thread cannot be stopped until exec is done, which takes as long as /dc does. A collection would stop all others meanwhile, and the lease with them.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	if pid, err = fork(); err != nil {
		return 0, nil, err
	}
	f.waiters[pid] = make(chan unix.WaitStatus, 1)
	return pid, f.waiters[pid], nil
}

func (f *forker) forkHere(program string, command []string, attr *syscall.ProcAttr) (int, error) {
	if !f.ready {
		if err := f.confine(); err != nil {
			return 0, err
		}
		f.ready = true
	}
	if cmp.Or(f.reaper, f).closed.Load() {
		return 0, errors.New("the task is ending")
	}
	forkExec := syscall.ForkExec
	if f.brief.twoStages() {
		forkExec = f.forkEntering
	}
	pid, err := forkExec(program, command, attr)
	if err != nil && strings.HasSuffix(program, ScriptFile) {
		program, _, _ = strings.Cut(string(f.brief.Script), "\n")
	}
	if err != nil {
		return 0, fmt.Errorf("%s: %w", program, err)
	}
	return pid, nil
}

// candidates are the paths that a command's name may stand for.
func candidates(name string, env []string) (paths []string) {
	if strings.Contains(name, "/") {
		return []string{name}
	}
	for _, e := range env {
		if path, ok := strings.CutPrefix(e, "PATH="); ok {
			for dir := range strings.SplitSeq(path, ":") {
				paths = append(paths, dir+"/"+name)
			}
		}
	}
	return paths
}

func find(name string, env []string) (string, error) { return findAfter(name, env, func(string) {}) }

// findAfter calls prepare before it looks at a path.
func findAfter(name string, env []string, prepare func(path string)) (string, error) {
	for _, path := range candidates(name, env) {
		if path == name {
			return name, nil
		}
		prepare(path)
		if st, err := os.Stat(path); err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0 {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s: command not found: %w in PATH", name, fs.ErrNotExist)
}

// lastChild makes reap wait until no child is left. The shim is a subreaper, so it then has no descendants either.
const lastChild = 0

// reap buries children until the first process is among them.
func (f *forker) reap(first int) unix.WaitStatus {
	f.reaping.Lock()
	defer f.reaping.Unlock()
	for {
		var ws unix.WaitStatus
		switch pid, err := f.wait(&ws); {
		case err == nil:
			f.mu.Lock()
			if ended := f.waiters[pid]; ended != nil {
				ended <- ws
				delete(f.waiters, pid)
			} else if f.orphans != nil {
				f.orphans[pid] = ws
			}
			if f.mu.Unlock(); pid == first {
				return ws
			}
		case err == unix.ECHILD && first == lastChild:
			return 0
		case err != unix.EINTR:
			panic("shim: the task is not its child: " + err.Error())
		}
	}
}
