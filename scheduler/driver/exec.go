package driver

import (
	"cmp"
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// execLinger is how long the output of a command that has ended may be silent: what it has left behind may keep it open.
const execLinger = time.Second

// Exec runs a command as the attempt's own was run, and blocks until it has ended. The end of ctx kills it.
func (d *Driver) Exec(ctx context.Context, e *work.Exec, emit func(*work.ExecOutput) error) error {
	p := d.process(e.Attempt.Name())
	if p == nil || len(e.Command) == 0 {
		return dc.Errorf(dc.Invalid, "exec", e.Attempt.Name(), "the task is not running, or no command was given")
	}
	return p.Exec(ctx, e, emit)
}

// Exec is [Driver.Exec]. Calls of emit do not overlap; the last has the exit status.
func (p *Process) Exec(ctx context.Context, e *work.Exec, emit func(*work.ExecOutput) error) error {
	if !p.touch() {
		return dc.Errorf(dc.Invalid, "exec", p.name, "the task has ended")
	}
	program, err := p.chooseProgram(e.Program)
	if err != nil {
		return err
	}
	conn, err := p.dial()
	if err != nil {
		return dc.Errorf(dc.Invalid, "exec", p.name, "the task is not running: %v", err)
	}
	defer conn.Close()
	pipes, err := p.sendWithPipes(conn, shim.Order{Exec: p.expand(program, e.Command), Program: program})
	hangUp := func() {
		for _, f := range append(pipes[:], conn.File) {
			f.Close()
		}
	}
	defer hangUp()
	if err != nil {
		return dc.Errorf(dc.Invalid, "exec", p.name, "%v", err)
	}
	defer context.AfterFunc(ctx, hangUp)()
	r := &relay{emit: emit}
	var wg sync.WaitGroup
	wg.Go(func() {
		_, _ = pipes[0].Write(e.Stdin) // it need not read
		pipes[0].Close()
	})
	wg.Go(func() { r.pass(pipes[1], func(b []byte) *work.ExecOutput { return &work.ExecOutput{Stdout: b} }) })
	wg.Go(func() { r.pass(pipes[2], func(b []byte) *work.ExecOutput { return &work.ExecOutput{Stderr: b} }) })
	var exit shim.Exit
	_, err = conn.Receive(&exit)
	r.ended.Store(true)
	for _, f := range pipes {
		_ = f.SetDeadline(time.Now().Add(execLinger))
	}
	if wg.Wait(); err != nil {
		return cmp.Or(ctx.Err(), error(dc.Errorf(dc.Stale, "exec", p.name, "the task has ended or has not started")))
	}
	last := &work.ExecOutput{Exit: new(int32(exit.Code))}
	if exit.Cause == shim.Failed {
		last.Stderr = []byte(exit.Reason + "\n")
	}
	return emit(last)
}

// sendWithPipes hands the shim a command with new pipes and more descriptors, and gives the pipes' other ends.
func (p *Process) sendWithPipes(conn *shim.Conn, order shim.Order, more ...int) (ours [3]*os.File, err error) {
	var theirs []int
	for i := range ours {
		var ends [2]int
		if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
			return ours, err
		}
		if i == 0 {
			ends[0], ends[1] = ends[1], ends[0]
		}
		defer unix.Close(ends[1])
		p.briefOf(order.Program).GivePipe(ends[1])
		err = errors.Join(err, unix.SetNonblock(ends[0], true))
		ours[i], theirs = os.NewFile(uintptr(ends[0]), "exec"), append(theirs, ends[1])
	}
	return ours, cmp.Or(err, conn.Send(order, append(theirs, more...)...))
}

type relay struct {
	ended atomic.Bool
	mu    sync.Mutex
	emit  func(*work.ExecOutput) error
}

func (r *relay) pass(pipe *os.File, wrap func([]byte) *work.ExecOutput) {
	defer pipe.Close()
	for {
		if r.ended.Load() {
			_ = pipe.SetDeadline(time.Now().Add(execLinger))
		}
		buf := make([]byte, 16*dc.KiB)
		n, err := pipe.Read(buf)
		if err == nil {
			r.mu.Lock()
			err = r.emit(wrap(buf[:n]))
			r.mu.Unlock()
		}
		if err != nil {
			return
		}
	}
}
