package driver

import (
	"fmt"
	"net"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/driver/shim"
)

// Files in the directory of a task with a private network.
const (
	proxyFile         = "proxy" // the socket on which its proxy listens
	proxyIdentityFile = "proxy-id"
)

// ListenPort is the number on which the task listens for the port at that position of its spec. In a private network
// that can differ from the one in Ports, which is the host's.
func (t *Task) ListenPort(at int) int {
	if number := t.Spec.Ports[at].Number; number != 0 {
		return number
	}
	return int(t.Ports[at])
}

// StartProxy starts the proxy of a task's private network, outside of its sandbox and beside its shim. The descriptor 3
// of the proxy is the listener for [Process.DialProxy], and files follow it. The caller must wait for the process.
func (p *Process) StartProxy(env []string, files []*os.File) (*os.Process, error) {
	l, err := atSocket(p, proxyFile, net.ListenUnix)
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false)
	defer l.Close()
	control, err := l.File()
	if err != nil {
		return nil, err
	}
	defer control.Close()
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	attr := &os.ProcAttr{
		Dir: "/", Env: env, Files: append([]*os.File{null, null, null, control}, files...),
		Sys: &syscall.SysProcAttr{Setsid: true},
	}
	if shims := p.driver.shims; shims != nil {
		attr.Sys.UseCgroupFD, attr.Sys.CgroupFD = true, int(shims.Fd())
	}
	command := p.driver.cfg.Shim
	args := slices.Concat([]string{"dc-shim"}, command[1:], []string{proxy.Argument})
	child, err := os.StartProcess(command[0], args, attr)
	if err == nil { // without the file, a restart of the daemon may leave a zombie
		_ = writeJSON(p.path(proxyIdentityFile), identity{p.driver.boot, child.Pid, startTime(child.Pid)})
	}
	return child, err
}

// reapProxy waits in the background for the proxy that an earlier daemon has started. That is this process's child if
// the daemon has restarted by exec, and it may have outlived its task.
func (p *Process) reapProxy() {
	fd, ok := p.findProcess(proxyIdentityFile, &identity{})
	if !ok {
		return
	}
	_ = unix.SetNonblock(fd, true)
	pidfd, gone := os.NewFile(uintptr(fd), "proxy"), make(chan struct{})
	p.driver.follows.Go(func() {
		defer close(gone)
		awaitExit(pidfd)
	})
	p.driver.follows.Go(func() {
		select {
		case <-gone:
		case <-p.driver.closing:
			pidfd.Close()
		}
	})
}

// DialProxy connects to the proxy that this daemon or an earlier one has started.
func (p *Process) DialProxy() (*net.UnixConn, error) { return p.dialSocket(proxyFile) }

// DialInWorkDir connects to a socket that a task without a sandbox has made in its working directory.
func (p *Process) DialInWorkDir(name string) (*net.UnixConn, error) {
	return p.dialSocket(shim.WorkDir + "/" + name)
}

// ListenInWorkDir makes a socket in the working directory of a task without a sandbox, in place of any that an earlier
// daemon has left. Only the task's processes and root can reach that directory, so the socket is open to all of them.
func (p *Process) ListenInWorkDir(name string) (*net.UnixListener, error) {
	name = shim.WorkDir + "/" + name
	_ = os.Remove(p.path(name)) // if it stays, the next call fails
	l, err := atSocket(p, name, net.ListenUnix)
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false)
	if err := os.Chmod(p.path(name), 0o666); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

func (p *Process) dialSocket(name string) (*net.UnixConn, error) {
	return atSocket(p, name, func(network string, at *net.UnixAddr) (*net.UnixConn, error) {
		return net.DialUnix(network, nil, at)
	})
}

// atSocket names a socket in the task's directory by way of a descriptor, since its path may be too long.
func atSocket[T any](p *Process, name string, use func(string, *net.UnixAddr) (*T, error)) (*T, error) {
	dir, err := os.Open(p.dir)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	return use("unix", &net.UnixAddr{Name: fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), name)})
}
