package shim

import (
	"cmp"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// detaches tells whether the runtime is to start a command and leave. Otherwise crun adopts what the command leaves in
// the background, and waits for that too. With a pid namespace, process 1 adopts it.
// crun also drops the last output of a terminal that it relays.
func (in *instance) detaches(r *Session) bool {
	return in.Runtime != nil && filepath.Base(in.Runtime[0]) == "crun" && (in.Docker == nil || r.Terminal != nil)
}

// keepOrphans has reap keep the statuses of unknown children until done is called. A detached command can end before
// its runtime has written its pid.
func (f *forker) keepOrphans() (done func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.detaching == 0 {
		f.orphans = map[int]unix.WaitStatus{}
	}
	f.detaching++
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.detaching--
		if f.detaching == 0 {
			f.orphans = nil
		}
	}
}

// followDetached gives the status of the command that a runtime starts, or the runtime's if it fails. The caller must
// have called keepOrphans before the fork. left is closed when the runtime has ended.
func (f *forker) followDetached(runtime child) (ended chan unix.WaitStatus, left chan struct{}) {
	ended, left = make(chan unix.WaitStatus, 1), make(chan struct{})
	done := f.keepOrphans()
	go func() {
		defer done()
		ws := <-runtime.ended
		close(left)
		if command := runtime.leaders()[0]; ws != 0 || command == runtime.pid {
			ended <- ws
		} else {
			f.adopt(command, ended)
		}
	}()
	return ended, left
}

// adopt has the status of a process that a runtime has left sent on ended, also if it has been reaped already.
func (f *forker) adopt(pid int, ended chan unix.WaitStatus) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if early, reaped := f.orphans[pid]; reaped {
		ended <- early
	} else {
		f.waiters[pid] = ended
	}
}

// startDetachedTerminal is startSession for a command whose terminal the runtime makes and hands over. master and
// stdio are those of the runtime's own terminal, which the user gets if it fails before that.
func (in *instance) startDetachedTerminal(conn *Conn, r *Session, master int, stdio []int) (c child, err error) {
	name := fmt.Sprintf("%s/console.%d", bundlePath, Now())
	listener, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return c, err
	}
	defer unix.Close(listener)
	defer unix.Unlink(name)
	if err = cmp.Or(unix.Bind(listener, &unix.SockaddrUnix{Name: name}), unix.Listen(listener, 1)); err == nil {
		c, err = in.spawn(r, stdio, "--tty", "--console-socket", name)
	}
	if err == nil {
		<-c.left
		consoles := receiveConsole(listener)
		defer closeAll(consoles)
		if len(consoles) > 0 {
			master = consoles[0]
			_ = unix.SetNonblock(master, true)
		}
	}
	_ = conn.Send(struct{}{}, master) // or the session sees the connection end, and hangs up
	return c, err
}

// receiveConsole takes the descriptor that a runtime has sent before it ended.
func receiveConsole(listener int) (fds []int) {
	fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
	if err != nil {
		return nil
	}
	conn := NewConn(fd)
	defer conn.Close()
	fds, _ = conn.Receive(&struct{}{}) // the text beside it is not JSON
	return fds
}
