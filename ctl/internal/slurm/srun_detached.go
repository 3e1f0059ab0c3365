package slurm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/ctl/internal/resumable"
)

// This file is a task's end of a link that outlives its sessions (docs/design/slurm.md#restarts).

const (
	greeting   = "\n" // from a detached helper, on each connection
	relayEnded = 3    // the exit status of a relay whose helper has gone
	listenerFD = 3
)

var errAbandoned = errors.New("srun has not connected again")

// socketOf returns the path of a detached helper's socket. It is short enough for bind(2), and lasts until this process
// exits.
func (e *Env) socketOf(id string) (string, error) {
	dir, err := e.stepsDir()
	if err != nil {
		return "", err
	}
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	return fmt.Sprintf("/proc/self/fd/%d/%s.link", fd, filepath.Base(id)), err
}

// relay is the command of a session. It gives the session's pipes to a detached helper, which it starts if there is a
// verb, and keeps the session open until the helper is done with them.
func (e *Env) relay(id string, verb []string) error {
	signal.Notify(make(chan os.Signal, 1), unix.SIGTERM) // a step goes on while its task is being stopped
	path, err := e.socketOf(id)
	if err == nil && len(verb) > 0 {
		err = e.startDetached(path, id, verb)
	}
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if unix.Connect(fd, &unix.SockaddrUnix{Name: path}) == nil &&
		unix.Sendmsg(fd, []byte{0}, unix.UnixRights(0, 1), nil, unix.MSG_NOSIGNAL) == nil && unix.Dup3(fd, 0, 0) == nil {
		signal.Ignore(unix.SIGTERM)
		// A shell takes far less of the job's memory than this program, which waits itself if there is none.
		_ = unix.Exec("/bin/sh", []string{"sh", "-c", fmt.Sprint("read srun; exit ", relayEnded)}, nil)
		_, _ = io.Copy(io.Discard, e.Stdin)
	}
	return exitStatus(relayEnded)
}

func (e *Env) startDetached(path, id string, verb []string) error {
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		return err
	}
	listener.SetUnlinkOnClose(false)
	defer listener.Close()
	f, err := listener.File()
	if err != nil {
		return err
	}
	defer f.Close()
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: append(helperCommand("detached", id), verb...), Env: e.Environ,
		ExtraFiles:  []*os.File{f},
		SysProcAttr: &syscall.SysProcAttr{Setsid: true}, // a hang-up ends all processes of the relay's session
	}
	return cmd.Start() // the shim reaps it
}

// runDetached runs a helper whose standard streams are a stream. Its input ends when srun hangs up or stays away.
func (e *Env) runDetached(ctx context.Context, id string, verb []string) error {
	path, err := e.socketOf(id)
	if err != nil {
		return err
	}
	defer os.Remove(path)
	inherited := os.NewFile(listenerFD, "listener")
	listener, err := net.FileListener(inherited)
	if inherited.Close(); err != nil {
		return err
	}
	s := resumable.New()
	go acceptRelays(listener.(*net.UnixListener), s)
	go s.EndIfAbandoned(resumeTimeout, errAbandoned)
	if _, err := s.Take(); err != nil {
		return err
	}
	stopping := make(chan os.Signal, 1)
	if verb[0] != "result" { // that one ends with the job's script
		signal.Notify(stopping, unix.SIGTERM)
	}
	e.Stdin = &resumable.Reader{From: s, Stderr: io.Discard}
	e.Stdout, e.Stderr = resumable.Writer{To: s}, resumable.Writer{To: s, Stderr: true}
	status := e.statusOf(e.runAsHelper(ctx, verb))
	go func() {
		<-stopping
		// srun may have gone with its own task, and must not hold up this one.
		s.EndIfAbandoned(2*time.Second, errAbandoned)
	}()
	_ = s.Put(&resumable.Packet{Exited: true, Status: status})
	for err == nil { // srun hangs up when it has got everything
		_, err = s.Take()
	}
	return nil
}

func acceptRelays(listener *net.UnixListener, s *resumable.Stream) {
	for {
		relay, err := listener.AcceptUnix()
		if err != nil {
			s.End(err)
			return
		}
		go serveRelay(relay, s)
	}
}

// serveRelay carries a stream over the pipes of one session.
func serveRelay(relay *net.UnixConn, s *resumable.Stream) {
	defer relay.Close()
	control := make([]byte, unix.CmsgSpace(2*4))
	_, size, _, _, _ := relay.ReadMsgUnix([]byte{0}, control)
	messages, _ := unix.ParseSocketControlMessage(control[:max(size, 0)])
	if len(messages) == 0 { // the session has ended already
		return
	}
	fds, _ := unix.ParseUnixRights(&messages[0])
	var pipes []*os.File
	for _, fd := range fds {
		_ = unix.SetNonblock(fd, true) // so that closing ends a read or write
		pipe := os.NewFile(uintptr(fd), "session")
		defer pipe.Close()
		pipes = append(pipes, pipe)
	}
	if len(pipes) != 2 {
		return
	}
	if _, err := pipes[1].WriteString(greeting); err == nil {
		_ = s.Carry(pipes[0], pipes[1]) // srun connects again
	}
}
