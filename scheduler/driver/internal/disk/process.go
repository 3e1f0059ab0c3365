package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounter"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
)

// exitWait is how long a daemon that stops waits for a mounter. Nothing depends on that once the connection is gone.
const exitWait = 3 * time.Second

var errMounterGone error = dc.Errorf(dc.Unavailable, "", "", "its node's lease has ended, or its mounter was killed")

// A process is a mounter, as a daemon sees it.
type process struct {
	control *shim.Conn
	pidfd   *os.File
}

func newProcess(control, pidfd int) *process {
	_ = unix.SetNonblock(pidfd, true)
	return &process{control: shim.NewConn(control), pidfd: os.NewFile(uintptr(pidfd), "mounter")}
}

func socketPair() (ours, theirs int, _ error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	return pair[0], pair[1], err
}

// runShim starts dc-shim in one of its modes, with fds from number 3 on.
func (c *Config) runShim(argument string, attr *syscall.SysProcAttr, fds ...uintptr) (pid int, _ error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer null.Close()
	args := slices.Concat([]string{"dc-shim"}, c.Shim[1:], []string{argument})
	return syscall.ForkExec(c.Shim[0], args, &syscall.ProcAttr{
		Env: []string{"GOMAXPROCS=2", "PATH=" + os.Getenv("PATH")}, Dir: "/", Sys: attr,
		Files: append([]uintptr{null.Fd(), null.Fd(), null.Fd()}, fds...),
	})
}

func (c *Config) startMounter(imageMount int) (*process, error) {
	ours, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer unix.Close(theirs)
	var pidfd int
	attr := &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWNS, PidFD: &pidfd}
	if c.Cgroup != nil {
		attr.UseCgroupFD, attr.CgroupFD = true, int(c.Cgroup.Fd())
	}
	if _, err := c.runShim(mounter.Argument, attr, uintptr(theirs), uintptr(imageMount)); err != nil {
		_ = unix.Close(ours)
		return nil, fmt.Errorf("start its mounter: %v", err)
	}
	return newProcess(ours, pidfd), nil
}

// userNamespace returns a descriptor of a new one. A process has its user namespace until it is reaped.
func (c *Config) userNamespace(uids, gids []syscall.SysProcIDMap) (int, error) {
	pid, err := c.runShim(mounter.ProbeArgument,
		&syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: uids, GidMappings: gids})
	if err != nil {
		return 0, fmt.Errorf("make a user namespace: %v", err)
	}
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/ns/user", pid), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	_, _ = unix.Wait4(pid, nil, 0, nil)
	return fd, err
}

// send returns the socket on which the request is answered.
func (p *process) send(r mounter.Request, fds ...int) (int, error) {
	ours, theirs, err := socketPair()
	if err != nil {
		return 0, err
	}
	defer unix.Close(theirs)
	if p.control.Send(r, append([]int{theirs}, fds...)...) != nil {
		_ = unix.Close(ours)
		return 0, errMounterGone
	}
	return ours, nil
}

// A refusal is an error that the mounter has answered.
type refusal struct{ error }

// ask has no deadline of its own, since a check or a sync takes as long as the disk is large.
func (p *process) ask(ctx context.Context, op mounter.Op) (reply mounter.Reply, _ error) {
	fd, err := p.send(mounter.Request{Op: op})
	if err != nil {
		return reply, err
	}
	conn := shim.NewConn(fd)
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	switch _, err := conn.Receive(&reply); {
	case err != nil && ctx.Err() != nil:
		return reply, context.Cause(ctx)
	case err != nil:
		return reply, errMounterGone
	case reply.Err != "":
		return reply, refusal{errors.New(reply.Err)}
	}
	return reply, nil
}

// awaitHangUp returns when the mounter has ended or its socket is closed.
func (p *process) awaitHangUp() { _, _ = p.control.Receive(new(mounter.Reply)) }

// reap waits for the mounter's exit, which takes as long as the kernel needs to drop the disk's pages.
func (p *process) reap(ctx context.Context) {
	defer context.AfterFunc(ctx, func() { _ = p.pidfd.SetReadDeadline(time.Now().Add(exitWait)) })()
	if raw, err := p.pidfd.SyscallConn(); err == nil {
		_ = raw.Read(func(fd uintptr) bool { // that of an earlier daemon may be no child
			return unix.Waitid(unix.P_PIDFD, int(fd), nil, unix.WEXITED, nil) != unix.EAGAIN
		})
	}
}
