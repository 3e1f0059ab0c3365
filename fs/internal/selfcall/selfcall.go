// Package selfcall makes the daemon's system calls on its own mount in a child process.
//
// Such a call can wait, deaf to signals, for a request that only a daemon can answer. While a keeper holds the mount,
// a thread of the daemon in that state would keep a killed daemon from exiting, and so its successor from starting.
package selfcall

import (
	"context"
	"errors"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/chans"
)

// Argument, as the last one of dc-shim, makes it run [Main].
const Argument = "open-in-mount"

// PagesName and a number name that file of /dc/data in the root of a mount, but only for the daemon's own calls.
const PagesName = ".dc-pages-"

const (
	daemonFD = 3
	exitWait = 200 * time.Millisecond
)

// A Call opens a file and closes it.
type Call struct {
	Dir  []byte
	Name []byte
	// Walk only looks the path Name up, and follows no symbolic link. Otherwise the file is opened for reading.
	Walk bool
	// Wake has offsets of futexes in the file's first page. All their waiters are woken.
	Wake []int `json:",omitempty"`
}

// Open returns the descriptor, which the caller closes.
func (c Call) Open() (fd int, err error) {
	if !c.Walk {
		path := filepath.Join(string(c.Dir), string(c.Name))
		if fd, err = unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err == nil && len(c.Wake) > 0 {
			if err = c.wake(fd); err != nil {
				_ = unix.Close(fd)
			}
		}
		return fd, err
	}
	top, err := unix.Open(string(c.Dir), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(top)
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}
	return unix.Openat2(top, string(c.Name), &how)
}

func (c Call) wake(fd int) error {
	const futexWake = 1
	page, err := unix.Mmap(fd, 0, os.Getpagesize(), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	defer unix.Munmap(page)
	for _, at := range c.Wake {
		_, _, errno := unix.Syscall(unix.SYS_FUTEX, uintptr(unsafe.Pointer(&page[at])), futexWake, math.MaxInt32)
		if errno != 0 {
			return errno
		}
	}
	return nil
}

// The calls must come from the first thread, whose id is that of the process.
func init() {
	if os.Args[len(os.Args)-1] == Argument {
		runtime.LockOSThread()
	}
}

// Main is the child process. It ends with the daemon, as soon as its call has.
func Main() int {
	_ = unix.SetNonblock(daemonFD, true)
	daemon := shim.NewConn(daemonFD)
	for {
		var call Call
		if _, err := daemon.Receive(&call); err != nil {
			return 0
		}
		fd, err := call.Open()
		errno, _ := err.(unix.Errno)
		// The answer comes first. Before Linux 5.16, a close waits for the inode's lock, which the daemon may hold.
		_ = daemon.Send(errno)
		if err == nil {
			_ = unix.Close(fd)
		}
	}
}

// A Process makes one call at a time.
type Process struct {
	cmd  *exec.Cmd
	conn *shim.Conn
}

// Start runs the child. command is that of dc-shim.
func Start(command []string) (*Process, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	theirs := os.NewFile(uintptr(pair[1]), "daemon")
	defer theirs.Close()
	p := &Process{exec.Command(command[0], append(slices.Clone(command[1:]), Argument)...), shim.NewConn(pair[0])}
	p.cmd.Dir, p.cmd.Env, p.cmd.ExtraFiles = "/", []string{}, []*os.File{theirs}
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a Ctrl-C is for the daemon, which needs it while it stops
	if err := p.cmd.Start(); err != nil {
		return nil, errors.Join(err, p.conn.Close())
	}
	return p, nil
}

// Thread is the caller that the mount sees. No other process gets that id before Stop.
func (p *Process) Thread() uint32 { return uint32(p.cmd.Process.Pid) }

// Do returns the error of the open. If that is no unix.Errno, as when ctx has ended, the process is of no more use.
func (p *Process) Do(ctx context.Context, call Call) error {
	defer context.AfterFunc(ctx, func() { _ = p.conn.Close() })()
	var errno unix.Errno
	err := p.conn.Send(call)
	if err == nil {
		_, err = p.conn.Receive(&errno)
	}
	if err != nil {
		return errors.New("the process that opens files in the mount has ended: " + err.Error())
	} else if errno != 0 {
		return errno
	}
	return nil
}

// Stop kills the process. It waits only briefly, since a call may last until the mount is served again.
func (p *Process) Stop() {
	_, _ = p.conn.Close(), p.cmd.Process.Kill()
	ctx, cancel := context.WithTimeout(context.Background(), exitWait)
	defer cancel()
	_, _ = chans.Await(ctx, 0, p.cmd.Wait)
}
