package build

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"missingos/ctl/internal/resumable"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/retry"
)

// The processes of a build's task.
const (
	hold  = "hold"  // the task's own command, which serves the caller
	relay = "relay" // the command of a session, which joins that to hold
	enter = "enter" // the command of a session of release 0.15, which serves the caller itself while hold waits
)

const (
	relaySocket   = "/tmp/relay"
	enterSocket   = "/tmp/hold"
	attachTimeout = 2 * time.Minute
	drainTime     = 10 * time.Second // in which the caller gets the rest of the output, and usually kills the task
)

// unknownRole is how release 0.15 refuses a relay too.
const unknownRole = "is no process of a build"

func command(role string, args ...string) []string {
	return append([]string{jobspec.PullProgram, "image", "build", "--task", role}, args...)
}

// RunInTask is one of those processes.
func RunInTask(ctx context.Context, role string, args []string) error {
	if self, _ := os.Executable(); self != jobspec.PullProgram {
		return errors.New("--task is only for the task of a build")
	}
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP, syscall.SIGPIPE)
	defer stop()
	switch {
	case role == hold && len(args) == 0:
		return holdForSession(ctx)
	case role == hold:
		return serveRelays(ctx, args)
	case role == relay:
		return runRelay(ctx)
	case role == enter:
		holder, err := dialHolder(ctx, enterSocket)
		if err != nil {
			return err
		}
		defer holder.Close()
		return serveCaller(ctx, os.Stdin, os.Stdout, os.Stderr)
	}
	return fmt.Errorf("%q %s", role, unknownRole)
}

// holdForSession ends after the session of a caller of release 0.15, so also if that is killed.
func holdForSession(ctx context.Context) error {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: enterSocket})
	if err != nil {
		return err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	_ = l.SetDeadline(time.Now().Add(attachTimeout))
	session, err := l.Accept()
	if err != nil {
		return fmt.Errorf("no build was requested: %w", err)
	}
	defer session.Close()
	_, err = io.Copy(io.Discard, session)
	retry.Sleep(ctx, drainTime)
	return err
}

// serveRelays serves the caller over any number of sessions. It ends when the caller has gone.
func serveRelays(ctx context.Context, args []string) error {
	caller, err := parseClaim(args)
	if err != nil {
		return err
	}
	l, err := net.Listen("unix", relaySocket)
	if err != nil {
		return err
	}
	defer l.Close()
	s := resumable.New()
	go func() {
		for session, err := l.Accept(); err == nil; session, err = l.Accept() {
			go func() {
				defer session.Close()
				if _, err := io.WriteString(session, greeting); err == nil {
					_ = s.Carry(session, session) // the caller connects again
				}
			}()
		}
	}()
	gone := errors.New("the caller has gone")
	go s.EndIfAbandoned(resumable.Timeout, gone)
	go func() {
		for retry.Sleep(ctx, time.Second) {
			if connected, _ := s.State(); !connected && caller.hasEnded() {
				break
			}
		}
		s.End(gone)
	}()

	stderr, status := resumable.Writer{To: s, Stderr: true}, 0
	input := &resumable.Reader{From: s, Stderr: io.Discard}
	if err := serveCaller(ctx, input, resumable.Writer{To: s}, lossy{stderr}); err != nil {
		fmt.Fprintln(stderr, "dcctl:", err)
		status = 1
	}
	for err = s.Put(&resumable.Packet{Exited: true, Status: status}); err == nil; {
		_, err = s.Take() // the caller kills the task when it has got everything
	}
	return nil
}

// A lossy writer never fails, so that a builder without a caller is not ended by SIGPIPE before it has cleaned up.
type lossy struct{ to io.Writer }

func (w lossy) Write(p []byte) (int, error) {
	_, _ = w.to.Write(p)
	return len(p), nil
}

func runRelay(ctx context.Context) error {
	holder, err := dialHolder(ctx, relaySocket)
	if err != nil {
		return err
	}
	defer holder.Close()
	defer context.AfterFunc(ctx, func() { holder.Close() })()
	go func() { // it ends with the process
		defer holder.Close()
		_, _ = io.Copy(holder, os.Stdin)
	}()
	_, _ = io.Copy(os.Stdout, holder) // the stream tells whether anything is missing
	return nil
}

func dialHolder(ctx context.Context, socket string) (net.Conn, error) {
	holder, err := net.Dial("unix", socket)
	for began := time.Now(); err != nil && time.Since(began) < attachTimeout && retry.Sleep(ctx, 5*time.Millisecond); {
		holder, err = net.Dial("unix", socket)
	}
	return holder, err
}
