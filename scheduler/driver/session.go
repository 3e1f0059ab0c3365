package driver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/session"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
)

const (
	maxSessions = 32 // of one task
	// A terminal has no lasting end of input, and a Ctrl-D is lost when its mode changes. So that key is repeated.
	eofKey, eofRepeat = "\x04", 500 * time.Millisecond
)

// Session runs a command in a task or a debugger beside it, and blocks until that has ended. The end of ctx hangs up.
func (d *Driver) Session(ctx context.Context, a *work.Attempt, start *session.Start, peer session.Peer) error {
	p := d.process(a.Name())
	if p == nil {
		return dc.Errorf(dc.Invalid, "session", a.Name(), "the task is not running")
	}
	switch err := p.checkSessions(); {
	case err != nil:
		return err
	case start.GetPort() != 0:
		return p.forward(ctx, start.Port, peer)
	case len(start.GetCommand()) == 0 && !start.GetDebug():
		return p.sessionError(dc.Invalid, "no command was given")
	case !start.Debug && get(p.Group.V2, "cgroup.freeze", "") == 1:
		return p.sessionError(dc.Busy, "it is frozen, and so would the command be; thaw it, or use dcctl debug attach")
	}
	defer p.sessions.Add(-1)
	most := maxSessions
	if s := p.Task().Spec; s != nil && s.FromSbatch() { // each core may have a step of srun
		most += s.Cores()
	}
	if int(p.sessions.Add(1)) > most {
		return p.sessionError(dc.Busy, "it has reached the limit of %d sessions", most)
	}
	c := &conversation{task: p, peer: peer, cleanUp: func() {}}
	if start.Terminal != nil {
		c.order.Terminal, c.order.Env = winsize(start.Terminal), []string{"TERM=" + cmp.Or(start.Term, "dumb")}
	}
	if start.Debug {
		return c.debug(ctx, start)
	}
	var err error
	if c.program, err = p.chooseProgram(start.Program); err != nil {
		return err
	}
	c.order.Command = p.expand(c.program, start.Command)
	if err := p.applySettings(&c.order, start); err != nil {
		return p.sessionError(dc.Invalid, "%v", err)
	}
	return c.run(ctx, nil)
}

func (p *Process) checkSessions() error {
	if !chans.Closed(p.started) || !p.touch() {
		return dc.Errorf(dc.Invalid, "session", p.name, "the task is not running")
	}
	if !p.hasSessions.Load() {
		return p.sessionError(dc.Unsupported, "it runs under the dc-shim of an earlier release; restart the task")
	}
	return nil
}

func (p *Process) sessionError(kind dc.Kind, format string, args ...any) error {
	t := p.Task()
	return dc.Errorf(kind, "session", t.Job, "task %d: "+format, append([]any{t.Attempt.Task}, args...)...)
}

func winsize(s *session.Size) *unix.Winsize {
	return &unix.Winsize{Row: uint16(s.Rows), Col: uint16(s.Columns)}
}

// A conversation connects a command to the peer of its session.
type conversation struct {
	task      *Process
	program   string // in which it runs; "" for the command
	order     shim.Session
	notes     []string
	lastLines string      // written after the end of the input
	cleanUp   func()      // called when the command has ended, even if the peer does not read
	stdio     [3]*os.File // pipes, or a terminal's master twice
	cancel    context.CancelFunc

	mu   sync.Mutex // orders the calls of Emit
	peer session.Peer
}

func (c *conversation) run(ctx context.Context, cgroups []int) error {
	ctx, c.cancel = context.WithCancel(ctx)
	defer c.cancel()
	conn, err := c.task.dial()
	if err != nil {
		return c.task.sessionError(dc.Invalid, "it is not running: %v", err)
	}
	defer conn.Close()
	defer func() {
		for _, f := range c.stdio {
			f.Close()
		}
	}()
	if err := c.start(conn, cgroups); errors.Is(err, unix.E2BIG) {
		return c.task.sessionError(dc.TooLarge, "the command exceeds the limit of 16 KiB")
	} else if err != nil {
		return c.task.sessionError(dc.Invalid, "the command cannot be started: %v", err)
	}
	defer context.AfterFunc(ctx, func() {
		_ = conn.Send(shim.Order{Stop: true})
		_ = conn.SetReadDeadline(time.Now().Add(3 * shim.HangUpGrace))
	})()
	c.emit(&session.Output{Started: true})
	for _, note := range c.notes {
		c.emit(&session.Output{Note: note})
	}
	exit, err := c.relay(ctx, conn)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return c.task.sessionError(dc.Stale, "the task has ended")
	case exit.Cause == shim.Failed:
		c.emit(&session.Output{Note: exit.Reason})
	}
	return c.peer.Emit(&session.Output{Exit: new(int32(exit.Code))})
}

func (c *conversation) start(conn *shim.Conn, cgroups []int) (err error) {
	if order := (shim.Order{Session: &c.order, Program: c.program}); c.order.Terminal == nil {
		c.stdio, err = c.task.sendWithPipes(conn, order, cgroups...)
	} else {
		err = conn.Send(order, cgroups...)
	}
	if err != nil {
		return err
	}
	_ = conn.SetReadDeadline(time.Now().Add(dc.OpTimeout))
	defer conn.SetReadDeadline(time.Time{})
	fds, err := conn.Receive(&struct{}{})
	if len(fds) > 0 {
		master := os.NewFile(uintptr(fds[0]), "terminal")
		c.stdio = [3]*os.File{master, master}
	}
	return err
}

func (c *conversation) emit(out *session.Output) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.peer.Emit(out) != nil {
		c.cancel()
	}
}

// relay passes input and output until the command has ended.
func (c *conversation) relay(ctx context.Context, conn *shim.Conn) (exit shim.Exit, err error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, stop := context.WithCancel(ctx)
	wg.Go(func() { c.feed(ctx) })
	wg.Go(func() { drain(c.stdio[1], func(b []byte) { c.emit(&session.Output{Stdout: b}) }) })
	wg.Go(func() { drain(c.stdio[2], func(b []byte) { c.emit(&session.Output{Stderr: b}) }) })
	_, err = conn.Receive(&exit)
	stop()
	c.cleanUp()
	for _, f := range c.stdio {
		_ = f.SetDeadline(time.Now())
	}
	return exit, err
}

// drain reads the command's output, also after the peer has gone: a debugger must not block while it detaches. Once
// the deadline says that the command has ended, it takes only what is buffered, since other processes may write on.
func drain(f *os.File, emit func([]byte)) {
	const chunkBytes, maxBufferedBytes = 32 * dc.KiB, dc.MiB // the largest pipe that a user can make
	buf := make([]byte, chunkBytes)
	for n, err := f.Read(buf); err == nil; n, err = f.Read(buf) {
		emit(bytes.Clone(buf[:n]))
	}
	withDescriptor(f, func(fd int) {
		for left := maxBufferedBytes; left > 0; {
			n, _ := unix.Read(fd, buf)
			if n <= 0 {
				return
			}
			emit(bytes.Clone(buf[:n]))
			left -= n
		}
	})
}

func (c *conversation) feed(ctx context.Context) {
	stdin := c.stdio[0]
	var eof <-chan time.Time
	lineEnd := "" // what the input lacks to end with a whole line
	for {
		select {
		case <-ctx.Done():
			return
		case <-eof:
			_, _ = stdin.WriteString(eofKey)
		case in := <-c.peer.Input:
			if size := in.GetResize(); size != nil {
				withDescriptor(stdin, func(fd int) { _ = unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, winsize(size)) })
			}
			if data := in.GetStdin(); len(data) > 0 {
				_, _ = stdin.Write(data) // the command need not read
				if lineEnd = "\n"; bytes.HasSuffix(data, []byte(lineEnd)) {
					lineEnd = ""
				}
			}
			if in.GetEof() && c.lastLines != "" {
				_, _ = stdin.WriteString(lineEnd + c.lastLines)
			}
			if in.GetEof() && c.order.Terminal != nil {
				eof = time.Tick(eofRepeat)
			} else if in.GetEof() {
				stdin.Close()
			}
			c.emit(&session.Output{Accepted: true})
		}
	}
}

// withDescriptor does nothing if f is nil or closed.
func withDescriptor(f *os.File, use func(fd int)) {
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { use(int(fd)) })
	}
}
