// Package keeper is the process that holds a node's mount while no daemon runs, and the daemon's side of it
// (docs/design/restart.md). A keeper serves nothing. It holds descriptors for one daemon, gives them to the next, and
// exits.
package keeper

import (
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/mounts"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
)

const (
	// argument, as the last one of dc-shim, makes it a keeper.
	argument = "keep-mount"

	socketName = "keeper.sock"
	// A keeper is started with its listening socket and its connection to the daemon.
	listenerFD, daemonFD = 3, 4
	// checkEvery is how often a keeper without a daemon looks whether the mount still exists.
	checkEvery = 100 * time.Millisecond
)

// The operations. A keeper outlives its release, so they may only be added to.
const (
	opMount      = "mount"      // describes the mount, with its device and the table of open files
	opDescriptor = "descriptor" // one descriptor of the state
	opState      = "state"      // the values of the state, in a memfd; none after a crash
	opHello      = "hello"      // the keeper has accepted a successor
	opAttach     = "attach"     // the successor asks for opState
	opTake       = "take"       // it asks for all opDescriptor and opMount
	opQuit       = "quit"       // no daemon will come, so the mount is removed
)

type message struct {
	Op    string
	Name  string `json:",omitempty"` // of opDescriptor
	Mount *Mount `json:",omitempty"` // of opMount and opHello
	Dir   []byte `json:",omitempty"` // of the first opMount: the node's directory
	// Planned, of opHello, says that there is a state.
	Planned bool `json:",omitempty"`
	PID     int  `json:",omitempty"` // of opHello
}

// A Mount describes a mount to the daemon that takes it over.
type Mount struct {
	Path       string
	Connection string // its number below /sys/fs/fuse/connections
	// Request and Answer are those of FUSE_INIT, which holds for the life of the mount.
	Request, Answer []byte
}

// held is what a keeper holds. Only the goroutine that talks to daemons uses it.
type held struct {
	descriptors map[string]int
	state       []int
}

// keep is the keeper's process.
func keep() int {
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGPIPE)
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, unix.SIGTERM)
	_ = unix.SetNonblock(daemonFD, true)
	daemon := shim.NewConn(daemonFD)
	var first message
	mount, err := daemon.Receive(&first)
	if err != nil || first.Mount == nil || len(mount) == 0 {
		fmt.Fprintln(os.Stderr, "dc-shim: dcd starts this program to keep its mount; do not run it by hand")
		return 2
	}
	left, over := make(chan bool, 1), make(chan bool, 1)
	go func() {
		h := held{descriptors: map[string]int{}}
		h.receive(daemon)
		left <- h.state != nil
		over <- h.awaitSuccessor(first, mount)
	}()
	socket := findSocket(string(first.Dir))
	unmount := await(mount[0], socket, left, over, stop)
	if socket.remove(); unmount {
		_ = unix.Close(mount[0]) // first, because fusermount3 may wait for an answer
		_ = mounts.Remove(first.Mount.Path, first.Mount.Connection)
	}
	return 0 // the exit closes the last descriptors of the connection, which fails all calls
}

// await returns when the keeper is no longer needed, and tells whether it must unmount. After a crash the dead mount
// stays, so that programs get errors instead of the empty directory below it.
func await(device int, socket socketFile, left, over <-chan bool, stop <-chan os.Signal) (unmount bool) {
	var planned bool
	select {
	case planned = <-left:
	case <-stop: // the daemon still serves, and starts another keeper
		return false
	}
	deadline := time.After(dc.JobRestartLease)
	for mounts.Connected(device) {
		select {
		case quit := <-over:
			return quit
		case <-stop:
			return true
		case <-deadline:
			return planned
		case <-time.After(checkEvery):
		}
		if !socket.exists() { // the node's directory was removed, so no daemon can come
			return planned
		}
	}
	return false
}

// A socketFile is the name of one listening socket.
type socketFile struct {
	path string
	info os.FileInfo
}

func findSocket(dir string) socketFile {
	path := filepath.Join(dir, socketName)
	info, _ := os.Lstat(path)
	return socketFile{path, info}
}

func (s socketFile) exists() bool {
	now, err := os.Lstat(s.path)
	return err == nil && s.info != nil && os.SameFile(now, s.info)
}

func (s socketFile) remove() {
	if s.exists() {
		_ = os.Remove(s.path) // a successor would find that nobody listens
	}
}

// receive takes what the daemon leaves, until it hangs up.
func (h *held) receive(daemon *shim.Conn) {
	for {
		var m message
		fds, err := daemon.Receive(&m)
		switch {
		case err != nil:
			if h.state == nil {
				h.drop()
			}
			return
		case m.Op == opDescriptor && len(fds) == 1:
			h.descriptors[m.Name] = fds[0]
		case m.Op == opState:
			h.state = fds
		}
	}
}

// drop gives up all but the mount, which is then as after a crash. The kernel fails the requests that were handed over.
func (h *held) drop() {
	for _, fd := range h.descriptors {
		_ = unix.Close(fd)
	}
	clear(h.descriptors)
	closeAll(h.state)
	h.state = nil
}

func closeAll(fds []int) {
	for _, fd := range fds {
		_ = unix.Close(fd)
	}
}

// awaitSuccessor returns when one has taken the mount, or has said to quit.
func (h *held) awaitSuccessor(mount message, fds []int) (quit bool) {
	for {
		fd, _, err := unix.Accept4(listenerFD, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
		if err != nil {
			time.Sleep(checkEvery)
			continue
		}
		successor := shim.NewConn(fd)
		if last := h.talk(successor, mount, fds); last != "" {
			return last == opQuit // the successor sees the connection end with the process
		}
		_ = successor.Close()
	}
}

// talk answers a successor, and returns opTake or opQuit if it has got that far.
func (h *held) talk(successor *shim.Conn, mount message, fds []int) (last string) {
	err := successor.Send(message{Op: opHello, PID: os.Getpid(), Mount: mount.Mount, Planned: h.state != nil})
	for err == nil {
		var m message
		switch _, err = successor.Receive(&m); m.Op {
		case opAttach:
			defer h.drop() // a state is used only once, whatever becomes of this successor
			err = successor.Send(message{Op: opState}, h.state...)
		case opTake:
			for name, fd := range h.descriptors {
				_ = successor.Send(message{Op: opDescriptor, Name: name}, fd) // or the next fails too
			}
			if err = successor.Send(mount, fds...); err == nil {
				return opTake
			}
		case opQuit:
			h.drop()
			return opQuit
		}
	}
	return ""
}
