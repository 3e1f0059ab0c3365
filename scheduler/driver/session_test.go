package driver

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"missingos/scheduler/driver/session"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
)

// A sessionUser is the peer of a running session.
type sessionUser struct {
	*rig
	input  chan *session.Input
	hangUp context.CancelFunc
	wait   func() error

	mu     sync.Mutex
	screen string
	seen   int
	exit   int32
}

func (r *rig) session(p *Process, start *session.Start) *sessionUser {
	ctx, cancel := context.WithTimeout(r.Context(), 2*patience)
	ended := make(chan error, 1)
	u := &sessionUser{rig: r, input: make(chan *session.Input, session.Window), hangUp: cancel}
	u.wait = sync.OnceValue(func() error { return <-ended })
	go func() {
		ended <- p.driver.Session(ctx, p.Task().Attempt, start, session.Peer{Input: u.input, Emit: u.print})
	}()
	r.Cleanup(func() {
		if err := u.wait(); r.Failed() {
			r.Logf("%v: %v\n%.4000s", start, err, u.screen)
		}
	})
	return u
}

func (u *sessionUser) print(out *session.Output) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.screen += string(out.Stdout) + string(out.Stderr) + out.Note
	u.exit = out.GetExit()
	return nil
}

// types sends keys, and waits for more output that contains want.
func (u *sessionUser) types(keys, want string) {
	u.Helper()
	u.input <- &session.Input{Stdin: []byte(keys)}
	u.until("printed: "+want, func() bool {
		u.mu.Lock()
		defer u.mu.Unlock()
		i := strings.Index(u.screen[u.seen:], want)
		if i >= 0 {
			u.seen += i + len(want)
		}
		return i >= 0
	})
}

func (u *sessionUser) exits(code int32, want string) {
	u.Helper()
	if err := u.wait(); err != nil || u.exit != code || !strings.Contains(u.screen, want) {
		u.Fatalf("got status %d and %v, want %d after %q", u.exit, err, code, want)
	}
}

func (u *sessionUser) fails(kind dc.Kind, want string) {
	u.Helper()
	if err := u.wait(); !errors.Is(err, kind) || !strings.Contains(err.Error(), want) {
		u.Fatalf("got %v, want %v: %s", err, kind, want)
	}
}

func onTerminal(command ...string) *session.Start {
	return &session.Start{Command: command, Terminal: &session.Size{Rows: 50, Columns: 200}, Term: "dumb"}
}

const idleScript = "echo up; exec sleep 1000"

func TestATerminalHasJobControlAndASize(t *testing.T) {
	ways(t, everyWay, func(r *rig) {
		p := r.up("", idleScript)
		u := r.session(p, onTerminal("bash", "--norc", "+o", "history"))
		u.types("echo $TERM $LINES $COLUMNS >/dev/tty\r", "dumb 50 200\r\n")
		u.input <- &session.Input{Resize: &session.Size{Rows: 30, Columns: 120}}
		u.types("until ((LINES == 30)); do sleep 0.01; done; echo =$COLUMNS\r", "=120")
		u.types("(echo =$LINES; exec grep -n x)\r", "=30")
		u.types("\x1a", "grep -n x )\r\n") // Ctrl-Z
		u.types("fg\r", "grep -n x )\r\n")
		u.types("xy\r", ":xy")
		u.types("\x03", "bash-")
		u.types("exit\r", "")
		u.exits(130, "")
		r.session(p, onTerminal("bash", "-c", "printf '%099999d' 7; exit 3")).exits(3, "07")
	})
}

func TestAHangUpEndsBackgroundJobs(t *testing.T) {
	for way := range strings.FieldsSeq(everyWay) {
		t.Run(way, func(t *testing.T) {
			t.Parallel() // a job that ignores SIGHUP lives for shim.HangUpGrace
			ways(t, way, func(r *rig) {
				p := r.up("", idleScript)
				for _, trap := range []string{"", "trap '' HUP; "} {
					u := r.session(p, onTerminal("bash", "-c", trap+"set -m; sleep 1000 & echo ready; wait"))
					u.types("", "ready")
					u.hangUp()
					r.until("only the task left", func() bool { return len(p.pids()) == 1 })
				}
			})
		})
	}
}

func TestSessionsEndClearly(t *testing.T) {
	ways(t, plain, func(r *rig) {
		p := r.up("", idleScript)
		for _, start := range []*session.Start{{Command: []string{"cat", "-n"}}, onTerminal("cat", "-n")} {
			u := r.session(p, start)
			u.types("a\n", "1\ta")
			u.input <- &session.Input{Eof: true}
			u.exits(0, "")
		}
		r.session(p, onTerminal("absent")).exits(shim.NotFound, "command not found")
		r.session(p, onTerminal("echo", strings.Repeat("x", 16*dc.KiB))).fails(dc.TooLarge, "16 KiB")
		for range maxSessions - 1 {
			r.session(p, onTerminal("cat")).types("a", "a")
		}
		last := r.session(p, onTerminal("cat"))
		last.types("a", "a")
		r.session(p, onTerminal("cat")).fails(dc.Busy, "32 sessions")
		p.Freeze(true)
		r.session(p, onTerminal("cat")).fails(dc.Busy, "frozen")
		p.hasSessions.Store(false)
		r.session(p, onTerminal("cat")).fails(dc.Unsupported, "restart the task")
		p.Abort()
		last.fails(dc.Stale, "the task has ended")
	})
}

func TestATerminalInAContainerLosesNoOutputAndEndsWithItsCommand(t *testing.T) {
	ways(t, inImage, func(r *rig) {
		for _, directives := range []string{"docker=true", ""} {
			p := r.up(directives, idleScript)
			for range 5 {
				r.session(p, onTerminal("bash", "-c", "printf '%099999d' 7; exit 3")).exits(3, "07")
			}
			r.session(p, onTerminal("bash", "-c", "trap '' HUP; sleep 1000 <&- >&- 2>&- & exit 4")).exits(4, "")
			u := r.session(p, onTerminal("absent"))
			if err := u.wait(); err != nil || u.exit == 0 || !strings.Contains(u.screen, "absent") {
				r.Errorf("a missing command gives status %d, %q and %v", u.exit, u.screen, err)
			}
		}
	})
}
