package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
)

// Landlock ties a process to the mount that it has seen, and a daemon that restarts makes a new one. The first process
// therefore only keeps the listener, and starts a confined server for each mount.

const (
	// serverVariable is set in the environment of a server, to withControl if that gets controlFD.
	serverVariable, withControl = "DC_S3_SERVER", "control"
	// A server gets these descriptors. It writes one byte to reportFD when it is ready, and one when it is shut out.
	listenerFD, reportFD, controlFD = 3, 4, 5

	restartPause = time.Second
)

// sockets are the listeners for clients and for the daemon. The second may be nil.
type sockets struct{ listener, control *os.File }

type server struct {
	cmd     *exec.Cmd
	reports *os.File
}

// supervise runs servers until ctx ends or one fails.
func supervise(ctx context.Context, shared sockets, log *slog.Logger) error {
	runtime.LockOSThread() // a server is killed when the thread that has started it ends
	current, err := startServer(ctx, shared)
	if err != nil {
		return err
	}
	for current.awaitReport() {
		// Until the next one is ready, this one tells clients to try again.
		next, err := startServer(ctx, shared)
		for err != nil && ctx.Err() == nil {
			log.Warn("cannot serve the new mount yet", "err", err)
			time.Sleep(restartPause)
			next, err = startServer(ctx, shared)
		}
		if _ = current.stop(); err != nil { // its requests have failed anyway
			return nil
		}
		current = next
	}
	return current.stop()
}

// startServer returns when the server is ready. The end of ctx stops it.
func startServer(ctx context.Context, shared sockets) (*server, error) {
	reports, reporter, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, "/proc/self/exe", os.Args[1:]...)
	cmd.Args[0], cmd.Env, cmd.Stderr = os.Args[0], append(os.Environ(), serverVariable+"=1"), os.Stderr
	cmd.ExtraFiles = []*os.File{shared.listener, reporter}
	if shared.control != nil {
		cmd.ExtraFiles, cmd.Env = append(cmd.ExtraFiles, shared.control), append(cmd.Env, serverVariable+"="+withControl)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	err = cmd.Start()
	reporter.Close()
	if err != nil {
		reports.Close()
		return nil, err
	}
	s := &server{cmd, reports}
	if !s.awaitReport() {
		return nil, cmp.Or(s.stop(), errors.New("the server has ended before it was ready"))
	}
	return s, nil
}

// awaitReport returns false if the server has ended.
func (s *server) awaitReport() bool {
	_, err := io.ReadFull(s.reports, make([]byte, 1))
	return err == nil
}

func (s *server) stop() error {
	defer s.reports.Close()
	_ = s.cmd.Process.Signal(syscall.SIGTERM) // it may have ended
	if err := s.cmd.Wait(); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}
