package slurm

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/ctl/internal/resumable"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// This file is srun's end of a link that outlives its sessions (docs/design/slurm.md#restarts).

const (
	resumeTimeout = resumable.Timeout
	resumePause   = 250 * time.Millisecond
	// hangUpTimeout is how long srun waits for a helper to go, before it leaves that to the watcher.
	hangUpTimeout = time.Second
)

// A linkAddress names a detached helper.
type linkAddress struct {
	Job  string
	Task int
	ID   string
}

// A resumingLink leads to a detached helper in any task.
type resumingLink struct {
	resumable.Reader
	resumable.Writer
	stop  context.CancelFunc
	ended chan struct{}
}

// connect starts a helper in a task. The link outlives restarts of the daemons, if the task's dcctl can do that.
func (e *Env) connect(job string, task int, verb ...string) (link, error) {
	l, err := e.detach(job, task, verb...)
	if errors.Is(err, errors.ErrUnsupported) {
		return e.enterTask(job, task, verb...)
	}
	return l, err
}

// detach is connect that fails with errors.ErrUnsupported in a task with the dcctl of release 0.14.
func (e *Env) detach(job string, task int, verb ...string) (link, error) {
	at := linkAddress{Job: job, Task: task}
	var conn link
	final := func(err error) bool { // knownGone tells a missing task from a missing mount
		return isDenied(err) || errors.Is(err, unix.EBUSY) || errors.Is(err, errors.ErrUnsupported)
	}
	err := e.insist(context.Background(), at, final, func() (err error) {
		at.ID = rand.Text() // the helper of a failed attempt has got no packet, and so does nothing
		conn, err = e.openRelay(at, verb...)
		return err
	})
	if errors.Is(err, helperFailure(1)) {
		return nil, errors.ErrUnsupported
	} else if err != nil {
		return nil, err
	}
	release := e.watcher.add(at)
	s := resumable.New()
	_ = s.Put(&resumable.Packet{}) // which lets the helper begin
	ctx, stop := context.WithCancel(context.Background())
	output := resumable.Reader{From: s, Stderr: e.Stderr, Exited: helperEnd}
	l := &resumingLink{output, resumable.Writer{To: s}, stop, make(chan struct{})}
	go func() {
		defer close(l.ended)
		if s.End(e.keepConnected(ctx, at, s, conn)); ctx.Err() == nil {
			release()
		}
	}()
	return l, nil
}

func (l *resumingLink) Close() error {
	defer l.stop()
	l.To.HangUp()
	select {
	case <-l.ended:
	case <-time.After(hangUpTimeout):
	}
	return nil
}

// keepConnected carries a stream until its helper has gone or cannot be reached. conn is its first session.
func (e *Env) keepConnected(ctx context.Context, at linkAddress, s *resumable.Stream, conn link) (err error) {
	for err == nil {
		err = s.Carry(conn, conn)
		conn.Close()
		if _, ended := s.State(); ended || hasExited(err) {
			break
		}
		err = e.insist(ctx, at, isDenied, func() (err error) {
			conn, err = e.openRelay(at)
			return err
		})
	}
	if errors.Is(err, helperFailure(relayEnded)) {
		return errHelperGone
	}
	return err
}

var errHelperGone = errors.New("srun has ended there")

func isDenied(err error) bool { return errors.Is(err, os.ErrPermission) }

// hasExited tells the end of a session's command from that of its connection.
func hasExited(err error) bool { return errors.As(err, new(helperFailure)) }

// openRelay returns a session that has reached the helper. With a verb, it starts that helper.
func (e *Env) openRelay(at linkAddress, verb ...string) (link, error) {
	quiet := *e
	quiet.Stderr = io.Discard // an older dcctl complains
	conn, err := quiet.enterTask(at.Job, at.Task, append([]string{"relay", at.ID}, verb...)...)
	if err != nil {
		return nil, err
	}
	if _, err := io.ReadFull(conn, make([]byte, len(greeting))); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// insist repeats an attempt to enter a task while that may be running. The errno does not tell: a daemon that is
// starting knows no task yet.
func (e *Env) insist(ctx context.Context, at linkAddress, final func(error) bool, attempt func() error) error {
	for left := resumeTimeout; ; {
		began := time.Now()
		err := attempt()
		if err == nil || hasExited(err) || final(err) || left <= 0 || e.knownGone(at) || !retry.Sleep(ctx, resumePause) {
			return err
		}
		// Time does not count while the task is frozen, or this process is.
		if !errors.Is(err, unix.EBUSY) {
			left -= min(time.Since(began), 2*dc.OpTimeout)
		}
	}
}

// knownGone tells whether a task is known not to run.
func (e *Env) knownGone(at linkAddress) bool {
	jobs, _ := e.path()
	status, err := os.ReadFile(jobs + "/" + at.Job + "/tasks/" + strconv.Itoa(at.Task) + "/status")
	if errors.Is(err, os.ErrNotExist) {
		_, err = os.Stat(jobs) // or else the mount is missing
		return err == nil
	}
	return err == nil && !strings.Contains("\n"+string(status), "\nstate running\n")
}
