package build

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"missingos/ctl/internal/resumable"
	"missingos/srv/dc/retry"
)

const (
	resumePause = 250 * time.Millisecond
	greeting    = "\n" // from the task, in each session
)

// A Link is the caller's way to the task of a build. It outlives restarts of both daemons.
type Link struct {
	// Session runs a command in the task, and returns its exit status.
	Session func(ctx context.Context, command []string, stdin io.Reader, stdout, stderr io.Writer) (int, error)
	// Gone tells whether the task is known not to run any more.
	Gone func() bool
}

// errCannotResume comes from a task with the dcctl of release 0.15.
var errCannotResume = errors.New("the task has no relay")

// Run gives the task its streams, and returns after the end of its output. The caller then closes stdin.
func (l Link) Run(ctx context.Context, stdin io.Reader, stdout, stderr io.Writer) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	s := resumable.New()
	startInput := sync.OnceFunc(func() {
		go func() {
			_, _ = io.Copy(resumable.Writer{To: s}, stdin) // the output has the cause
			_ = s.Put(&resumable.Packet{Exited: true})
		}()
	})
	go func() { s.End(l.keepConnected(ctx, s, startInput)) }()
	exited := func(status int) error { return cmp.Or(statusError(status, nil), io.EOF) }
	_, err := io.Copy(stdout, &resumable.Reader{From: s, Stderr: stderr, Exited: exited})
	if errors.Is(err, errCannotResume) {
		return statusError(l.Session(ctx, command(enter), stdin, stdout, stderr))
	}
	return err
}

func statusError(status int, err error) error {
	if err == nil && status != 0 {
		return fmt.Errorf("exit status %d", status)
	}
	return err
}

// keepConnected opens sessions until the task cannot be reached. The errno does not tell whether it still runs: a
// daemon that is starting knows no task yet.
func (l Link) keepConnected(ctx context.Context, s *resumable.Stream, onGreeting func()) error {
	for lost := time.Now(); ; {
		greeted, err := l.carry(ctx, s, onGreeting)
		if greeted {
			lost = time.Now()
		}
		_, ended := s.State()
		final := ended || errors.Is(err, errCannotResume) || errors.Is(err, os.ErrPermission)
		if final || time.Since(lost) > resumable.Timeout || !retry.Sleep(ctx, resumePause) || l.Gone() {
			return cmp.Or(err, io.ErrUnexpectedEOF)
		}
	}
}

// carry uses one session.
func (l Link) carry(ctx context.Context, s *resumable.Stream, onGreeting func()) (greeted bool, _ error) {
	stdin, to := io.Pipe()
	from, stdout := io.Pipe()
	var carrying sync.WaitGroup
	carrying.Go(func() {
		defer from.Close()
		if _, err := io.ReadFull(from, make([]byte, len(greeting))); err == nil {
			greeted = true
			onGreeting()
			_ = s.Carry(from, to) // the session has the cause
		}
	})
	var complaint strings.Builder
	status, err := l.Session(ctx, command(relay), stdin, stdout, &complaint)
	stdout.Close()
	stdin.Close()
	carrying.Wait()
	if err == nil && strings.Contains(complaint.String(), unknownRole) {
		return false, errCannotResume
	}
	return greeted, statusError(status, err)
}
