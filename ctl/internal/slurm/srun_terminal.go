package slurm

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/session"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// These are as in a session's own terminal.
const (
	eofKey, eofRepeat = "\x04", 500 * time.Millisecond
	hangUpGrace       = 5 * time.Second
)

// A terminal is the helper "pty". Its standard streams have the lines of a task's file session. The terminal of a real
// session would close with the daemon, which holds its master.
type terminal struct {
	master *os.File

	mu     sync.Mutex
	output *json.Encoder
}

func (e *Env) serveTerminal(ctx context.Context) error {
	ctx, hangUp := signal.NotifyContext(ctx, unix.SIGTERM) // which an interactive shell ignores
	defer hangUp()
	t, input := &terminal{output: json.NewEncoder(e.Stdout)}, json.NewDecoder(e.Stdin)
	var start session.Start
	if err := input.Decode(&start); err != nil {
		return err
	}
	cmd, err := t.start(&start, e.Environ)
	if err != nil {
		return fmt.Errorf("the terminal: %w", err)
	}
	defer t.master.Close()
	t.emit(&session.Output{Started: true})
	inputs := make(chan *session.Input, session.Window)
	go func() {
		defer hangUp()
		for in := new(session.Input); input.Decode(in) == nil; in = new(session.Input) {
			inputs <- in
		}
	}()
	go t.feed(ctx, inputs)
	var running sync.WaitGroup
	running.Go(t.drain)
	exited := make(chan struct{})
	running.Go(func() {
		select {
		case <-ctx.Done():
			endSession(cmd.Process.Pid)
		case <-exited:
		}
	})
	_ = cmd.Wait()
	close(exited)
	_ = t.master.SetDeadline(time.Now())
	running.Wait()
	status := cmd.ProcessState.ExitCode()
	if ws := cmd.ProcessState.Sys().(syscall.WaitStatus); ws.Signaled() {
		status = 128 + int(ws.Signal())
	}
	t.emit(&session.Output{Exit: new(int32(status))})
	return nil
}

// start runs another helper on a new pseudoterminal.
func (t *terminal) start(start *session.Start, env []string) (_ *exec.Cmd, err error) {
	const flags = unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC
	if t.master, err = os.OpenFile("/dev/ptmx", flags, 0); err != nil {
		return nil, err
	}
	master := descriptor(t.master)
	_ = unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0) // if it stays locked, the next call fails
	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, flags)
	if errno != 0 {
		return nil, errno
	}
	slave := os.NewFile(fd, "terminal")
	defer slave.Close()
	if modes, err := unix.IoctlGetTermios(int(fd), unix.TCGETS); err == nil {
		modes.Iflag |= unix.IUTF8
		_ = unix.IoctlSetTermios(int(fd), unix.TCSETS, modes)
	}
	t.resize(start.Terminal)
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: start.Command, Env: append(slices.Clip(env), "TERM="+cmp.Or(start.Term, "dumb")),
		Stdin: slave, Stdout: slave, Stderr: slave, SysProcAttr: &syscall.SysProcAttr{Setsid: true, Setctty: true},
	}
	return cmd, cmd.Start()
}

func (t *terminal) resize(to *session.Size) {
	if to != nil {
		size := &unix.Winsize{Row: uint16(to.Rows), Col: uint16(to.Columns)}
		_ = unix.IoctlSetWinsize(descriptor(t.master), unix.TIOCSWINSZ, size)
	}
}

func (t *terminal) emit(out *session.Output) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_ = t.output.Encode(out) // if srun has gone, the input ends too
}

func (t *terminal) feed(ctx context.Context, inputs <-chan *session.Input) {
	var eof <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-eof:
			_, _ = t.master.WriteString(eofKey)
		case in := <-inputs:
			t.resize(in.Resize)
			_, _ = t.master.Write(in.Stdin) // the command need not read
			if in.Eof {
				eof = time.Tick(eofRepeat)
			}
			t.emit(&session.Output{Accepted: true})
		}
	}
}

// drain takes only what is buffered once the command has ended, since other processes may write on.
func (t *terminal) drain() {
	buf := make([]byte, chunkBytes)
	for n, err := t.master.Read(buf); err == nil; n, err = t.master.Read(buf) {
		t.emit(&session.Output{Stdout: buf[:n]})
	}
	for left := dc.MiB; left > 0; {
		n, _ := unix.Read(descriptor(t.master), buf)
		if n <= 0 {
			return
		}
		t.emit(&session.Output{Stdout: buf[:n]})
		left -= n
	}
}

// endSession ends all processes in the session of a leader, first with SIGHUP.
func endSession(leader int) {
	send := func(s unix.Signal) (found bool) {
		entries, _ := os.ReadDir("/proc")
		for _, entry := range entries {
			pid, _ := strconv.Atoi(entry.Name())
			if session, _ := unix.Getsid(pid); pid > 0 && session == leader {
				found = unix.Kill(pid, s) == nil || found
			}
		}
		return found
	}
	ctx, cancel := context.WithTimeout(context.Background(), hangUpGrace)
	defer cancel()
	send(unix.SIGHUP)
	send(unix.SIGCONT)
	for send(0) && retry.Sleep(ctx, 50*time.Millisecond) {
	}
	send(unix.SIGKILL)
}
