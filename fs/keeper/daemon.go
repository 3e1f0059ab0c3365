package keeper

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/mounts"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// A Keeper is the keeper of a running daemon.
type Keeper struct {
	conn    *shim.Conn
	socket  socketFile
	process *os.Process
	exited  chan struct{}
}

// Start runs a keeper for the node of dir. command is that of dc-shim. The descriptors stay the caller's.
func Start(command []string, dir string, m Mount, device, table int) (*Keeper, error) {
	listener, err := socketIn(dir, func(fd int, at *unix.SockaddrUnix) error {
		_ = unix.Unlink(at.Name)
		// Linux gives the socket's mode to its file, so no other user can ever connect.
		return errors.Join(unix.Fchmod(fd, 0o600), unix.Bind(fd, at), unix.Listen(fd, 8))
	})
	if err != nil {
		return nil, err
	}
	listening := os.NewFile(uintptr(listener), socketName)
	defer listening.Close()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	theirs := os.NewFile(uintptr(pair[1]), "daemon")
	defer theirs.Close()
	_ = unix.SetNonblock(pair[0], true)
	k := &Keeper{conn: shim.NewConn(pair[0]), socket: findSocket(dir), exited: make(chan struct{})}
	cmd := exec.Command(command[0], append(slices.Clone(command[1:]), argument)...)
	cmd.Dir, cmd.Env, cmd.ExtraFiles = "/", []string{"PATH=" + os.Getenv("PATH")}, []*os.File{listening, theirs}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err = k.conn.Send(message{Op: opMount, Mount: &m, Dir: []byte(dir)}, device, table); err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(err, k.conn.Close())
	}
	k.process = cmd.Process
	go func() {
		defer close(k.exited)
		_ = cmd.Wait()
	}()
	return k, nil
}

// socketIn makes a socket and calls use with the keeper's address, which is short however long dir is.
func socketIn(dir string, use func(fd int, at *unix.SockaddrUnix) error) (fd int, err error) {
	d, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(d)
	if fd, err = unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0); err != nil {
		return 0, err
	}
	if err = use(fd, &unix.SockaddrUnix{Name: fmt.Sprintf("/proc/self/fd/%d/%s", d, socketName)}); err != nil {
		_ = unix.Close(fd)
	}
	return fd, err
}

// Exited is closed when the keeper's process has ended.
func (k *Keeper) Exited() <-chan struct{} { return k.exited }

// Stop ends the keeper, and leaves the mount to the daemon.
func (k *Keeper) Stop() {
	_ = k.process.Kill() // it may have ended
	<-k.exited
	k.socket.remove()
	_ = k.conn.Close()
}

// Leave gives the keeper the state for the next daemon, which must come within dc.JobRestartLease. If that fails, the
// next daemon finds the mount as after a crash.
func (k *Keeper) Leave(state *handover.State) (err error) {
	defer k.conn.Close()
	for name, fd := range state.TakeDescriptors() {
		if err == nil {
			err = k.conn.Send(message{Op: opDescriptor, Name: name}, fd)
		}
		_ = unix.Close(fd)
	}
	if err != nil {
		return err
	}
	text, err := state.Encode()
	if err != nil {
		return err
	}
	fd, err := unix.MemfdCreate("dc-handover", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	values := os.NewFile(uintptr(fd), "state")
	defer values.Close()
	if _, err := values.Write(text); err != nil {
		return err
	}
	return k.conn.Send(message{Op: opState}, fd)
}

// An Earlier is the keeper of an earlier daemon.
type Earlier struct {
	conn  *shim.Conn
	hello message
}

func dial(dir string) (fd int, err error) {
	return socketIn(dir, func(fd int, at *unix.SockaddrUnix) error {
		return errors.Join(unix.SetNonblock(fd, true), unix.Connect(fd, at))
	})
}

// Runs tells whether the node of dir has a keeper.
func Runs(dir string) bool {
	fd, err := dial(dir)
	if err == nil {
		_ = unix.Close(fd)
	}
	return err == nil || errors.Is(err, unix.EAGAIN)
}

// Find connects to the keeper that a daemon of dir has left, or returns nil. No daemon may be running there.
func Find(dir string) (*Earlier, error) {
	fd, err := dial(dir)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ECONNREFUSED) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	e := &Earlier{conn: shim.NewConn(fd)}
	if e.hello, _, err = e.receive(); err == nil {
		return e, nil
	}
	if _ = e.conn.Close(); errors.Is(err, io.EOF) { // it has just given up
		err = nil
	}
	return nil, err
}

func (e *Earlier) receive() (m message, fds []int, err error) {
	_ = e.conn.SetReadDeadline(time.Now().Add(dc.OpTimeout))
	fds, err = e.conn.Receive(&m)
	return m, fds, err
}

// ReadState adds the values that the earlier daemon has left to state. After a crash there are none.
func (e *Earlier) ReadState(state *handover.State) error {
	if err := e.conn.Send(message{Op: opAttach}); err != nil {
		return err
	}
	_, fds, err := e.receive()
	if err != nil || len(fds) == 0 {
		return err
	}
	values := os.NewFile(uintptr(fds[0]), "state")
	defer values.Close()
	text, err := io.ReadAll(io.NewSectionReader(values, 0, 1<<62))
	if err != nil {
		return err
	}
	return state.Decode(text)
}

// Take returns the mount, adds the descriptors that the earlier daemon has left to state, and ends the keeper. It fails
// if the keeper has given up meanwhile.
func (e *Earlier) Take(state *handover.State) (_ Mount, device, table int, err error) {
	defer e.awaitExit()
	for err = e.conn.Send(message{Op: opTake}); err == nil; {
		var m message
		var fds []int
		switch m, fds, err = e.receive(); {
		case m.Op == opDescriptor && len(fds) == 1:
			state.PutDescriptor(m.Name, fds[0])
		case m.Mount != nil && len(fds) == 2:
			return *m.Mount, fds[0], fds[1], nil
		default:
			closeAll(fds)
		}
	}
	return Mount{}, 0, 0, err
}

// Quit has the keeper remove the mount and exit, and waits for that.
func (e *Earlier) Quit() {
	_ = e.conn.Send(message{Op: opQuit}) // it may have given up by itself
	e.awaitExit()
}

// UnmountIfAbandoned removes the mount of a daemon that has crashed, and returns true, unless something uses it.
func (e *Earlier) UnmountIfAbandoned() bool {
	m := e.hello.Mount
	return !e.hello.Planned && m != nil && mounts.UnmountIfUnused(m.Path, m.Connection)
}

// Close leaves the keeper to another daemon.
func (e *Earlier) Close() error { return e.conn.Close() }

// awaitExit also reaps the keeper, which is a child of a daemon that has executed itself again.
func (e *Earlier) awaitExit() {
	defer e.conn.Close()
	pidfd, err := unix.PidfdOpen(e.hello.PID, 0)
	if _, _, ended := e.receive(); err == nil && errors.Is(ended, io.EOF) {
		_ = unix.Waitid(unix.P_PIDFD, pidfd, nil, unix.WEXITED, nil)
	}
	if err == nil {
		_ = unix.Close(pidfd)
	}
}

// Quit ends the keeper that a daemon of dir has left, if there is one, and its mount. No daemon may be running there.
func Quit(dir string) error {
	e, err := Find(dir)
	if e != nil {
		e.Quit()
	}
	return dc.Wrap(err, "stop the keeper of the mount", dir)
}
