package shim

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// HangUpGrace is the time between SIGHUP and SIGKILL for a session whose user has gone.
const HangUpGrace = 5 * time.Second

// A Session is a command that a user talks to. Without a Terminal, its first three descriptors are the command's. The
// shim answers with an empty message, which carries the terminal's master, and later with an Exit. A second order or
// the end of the connection hangs up.
type Session struct {
	Command, Env []string // Env replaces variables of the task, and is all that a debugger gets
	Terminal     *unix.Winsize
	// Debugger runs it outside the task's cgroups. The remaining descriptors are the cgroup.procs of its own.
	Debugger bool

	User, Workdir string `json:",omitempty"` // only with Brief.Docker
}

// environment applies Env to the task's variables.
func (r *Session) environment(task []string) []string { return append(r.withoutOwn(task), r.Env...) }

// withoutOwn leaves out the variables that Env replaces.
func (r *Session) withoutOwn(task []string) []string {
	return slices.DeleteFunc(slices.Clone(task), func(old string) bool {
		name, _, _ := strings.Cut(old, "=")
		return slices.ContainsFunc(r.Env, func(e string) bool { return strings.HasPrefix(e, name+"=") })
	})
}

// A child is a command that was started beside the task's first process.
type child struct {
	pid     int
	ended   chan unix.WaitStatus
	left    chan struct{} // see followDetached
	pidFile string        // where the runtime of an image writes the pid of the command itself
}

// spawn starts a command as the task's first process was started. The child must be released, also after an error.
func (in *instance) spawn(r *Session, stdio []int, detachOptions ...string) (c child, err error) {
	command, env := r.Command, r.environment(in.Env)
	if in.Runtime != nil {
		c.pidFile = fmt.Sprintf("%s/pid.%d", in.bundle, Now())
		if err := in.describeExec(c.pidFile+".json", r); err != nil {
			return c, err
		}
		command = in.runtime("exec", "--pid-file", c.pidFile, "--process", c.pidFile+".json", "task")
	}
	detached := in.detaches(r)
	if detached {
		command = slices.Insert(command, len(command)-1, append(detachOptions, "--detach")...)
		defer in.shim.forker.keepOrphans()()
	}
	defer in.shim.raiseOOMScore()()
	c.pid, c.ended, err = in.forker.forkWith(command, env, stdio, r.Terminal != nil && !detached)
	if detached && err == nil {
		c.ended, c.left = in.shim.forker.followDetached(c)
	}
	return c, err
}

func (c child) release() {
	if c.pidFile != "" {
		_, _ = os.Remove(c.pidFile), os.Remove(c.pidFile+".json")
	}
}

// leaders lists the command and its runtime, if it has one. Each leads a process group and a session.
func (c child) leaders() []int {
	digits, _ := os.ReadFile(c.pidFile)
	if inner, _ := strconv.Atoi(string(digits)); inner > 1 {
		// crun starts a detached command in the session of a process that has ended.
		if session, _ := unix.Getsid(inner); session > 1 && session != inner && session != c.pid {
			return []int{inner, session, c.pid}
		}
		return []int{inner, c.pid}
	}
	return []int{c.pid}
}

// nextOrder returns a channel that is closed when a connection has another order, or ends.
func nextOrder(conn *Conn) <-chan struct{} {
	came := make(chan struct{})
	go func() {
		_, _ = conn.Receive(&Order{})
		close(came)
	}()
	return came
}

func (s *shim) session(conn *Conn, program string, r *Session, fds []int) {
	in := s.instanceOf(program)
	if in == nil {
		closeAll(fds)
		return
	}
	c, err := in.startSession(conn, r, fds)
	defer c.release()
	if err != nil {
		_ = conn.Send(cannot(err))
		return
	}
	defer s.spare(c, r.Debugger)()
	var hangUp chan struct{}
	if r.Terminal != nil || r.Debugger { // neither an interactive shell nor a debugger ends at the stop signal
		hangUp = in.hangUp
	}
	select {
	case ws := <-c.ended:
		_ = conn.Send(exitOf(ws))
	case <-hangUp:
		c.hangUp()
	case <-nextOrder(conn):
		c.hangUp()
		_ = conn.Send(Exit{Code: 128 + int(unix.SIGHUP), Cause: Ordered})
	}
}

// startSession sends the first answer, starts the command and closes fds.
func (in *instance) startSession(conn *Conn, r *Session, fds []int) (child, error) {
	defer closeAll(fds)
	var masters []int
	var err error
	if r.Terminal != nil {
		var master, slave int
		if master, slave, err = in.openTerminal(r); err == nil {
			defer closeAll([]int{master, slave})
			masters, fds = []int{master}, append([]int{slave, slave, slave}, fds...)
		}
	}
	if len(masters) > 0 && !r.Debugger && in.detaches(r) {
		return in.startDetachedTerminal(conn, r, masters[0], fds)
	}
	if err := cmp.Or(err, conn.Send(struct{}{}, masters...)); err != nil {
		return child{}, err
	}
	if r.Debugger {
		return in.spawnDebugger(r, fds[:3], fds[3:])
	}
	return in.spawn(r, fds)
}

// openTerminal makes a pseudoterminal in the task's /dev/pts.
func (in *instance) openTerminal(r *Session) (master, slave int, err error) {
	const flags = unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC
	if master, err = unix.Open("/dev/ptmx", flags|unix.O_NONBLOCK, 0); err != nil {
		return 0, 0, fmt.Errorf("/dev/ptmx: %v", err)
	}
	_ = unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0) // if it stays locked, the next call fails
	peer, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, flags)
	if errno != 0 {
		_ = unix.Close(master)
		return 0, 0, fmt.Errorf("/dev/pts: %v", errno)
	}
	slave = int(peer)
	_ = unix.Fchown(slave, int(in.HostID(in.UID)), -1) // or it cannot be opened by its name
	_ = unix.IoctlSetWinsize(master, unix.TIOCSWINSZ, r.Terminal)
	if modes, err := unix.IoctlGetTermios(slave, unix.TCGETS); err == nil {
		modes.Iflag |= unix.IUTF8
		if in.Runtime != nil && !r.Debugger { // the runtime relays to a second terminal, which handles the input
			modes.Iflag, modes.Lflag = 0, 0
		}
		_ = unix.IoctlSetTermios(slave, unix.TCSETS, modes)
	}
	return master, slave, nil
}

// hangUp ends all processes in the command's session. SIGHUP comes first, on which gdb removes its breakpoints.
func (c child) hangUp() {
	// A runtime writes the pid file after it has started the command. Without the pid, the command's session is missed.
	starting := func() bool { return c.pidFile != "" && len(c.leaders()) == 1 && unix.Kill(c.pid, 0) == nil }
	for end := Now() + HangUpGrace; starting() && Now() < end; {
		time.Sleep(newsPause)
	}
	leaders := c.leaders()
	members := func() []int {
		return slices.DeleteFunc(Descendants(os.Getpid()), func(pid int) bool {
			session, _ := unix.Getsid(pid)
			return !slices.Contains(leaders, session)
		})
	}
	for _, pid := range members() {
		_, _ = unix.Kill(pid, unix.SIGHUP), unix.Kill(pid, unix.SIGCONT)
	}
	for end := Now() + HangUpGrace; len(members()) > 0 && Now() < end; {
		time.Sleep(newsPause)
	}
	KillAll(members)
}
