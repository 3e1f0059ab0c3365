package slurm

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"missingos/scheduler/driver/session"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
)

// chunkBytes is the most input or output that one message carries.
const chunkBytes = 32 * dc.KiB

// A link is the standard input and output of a helper. Reading gives io.EOF after the helper has succeeded. Closing
// hangs up.
type link = io.ReadWriteCloser

func helperCommand(args ...string) []string {
	return append([]string{"srun", jobspec.SrunHelper}, args...)
}

// A childLink leads to a helper in this task.
type childLink struct {
	io.Reader
	io.WriteCloser
	cmd *exec.Cmd
}

func (e *Env) startHelper(args ...string) (link, error) {
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: helperCommand(args...), Env: e.Environ, Stderr: e.Stderr,
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true}, // it gets signals through srun
	}
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return childLink{output, input, cmd}, cmd.Start()
}

func (l childLink) Close() error { return errors.Join(l.WriteCloser.Close(), l.cmd.Wait()) }

// A sessionLink leads to a helper in any task, through that task's file session. Writes go on only while it is read.
type sessionLink struct {
	e      *Env
	file   *os.File
	output *json.Decoder
	unread bytes.Buffer
	window chan struct{} // holds a token for each input that has not been accepted
	ended  chan struct{}
	err    error // set before ended is closed
}

func (e *Env) enterTask(job string, task int, args ...string) (link, error) {
	path, err := e.path(job, "tasks", strconv.Itoa(task), "session")
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, e.explain(err)
	}
	l := &sessionLink{
		e: e, file: f, output: json.NewDecoder(f),
		window: make(chan struct{}, session.Window), ended: make(chan struct{}),
	}
	if err = json.NewEncoder(f).Encode(&session.Start{Command: helperCommand(args...)}); err == nil {
		err = l.output.Decode(&session.Output{})
	}
	if err != nil {
		f.Close()
		return nil, e.explain(err)
	}
	return l, nil
}

func (l *sessionLink) Read(b []byte) (int, error) {
	for l.unread.Len() == 0 && l.err == nil {
		if l.err = l.receive(); l.err != nil {
			close(l.ended)
		}
	}
	if l.unread.Len() == 0 {
		return 0, l.err
	}
	return l.unread.Read(b)
}

func (l *sessionLink) receive() error {
	var out session.Output
	switch err := l.output.Decode(&out); {
	case err == io.EOF:
		return io.ErrUnexpectedEOF
	case err != nil:
		return l.e.explain(err)
	case out.Accepted:
		<-l.window
	case out.Note != "":
		l.e.warnf("%s", out.Note)
	case out.Stderr != nil:
		_, _ = l.e.Stderr.Write(out.Stderr)
	case out.Exit == nil:
		l.unread.Write(out.Stdout)
	default:
		return helperEnd(int(*out.Exit))
	}
	return nil
}

// A helperFailure is the exit status of a helper in another task.
type helperFailure int

func (f helperFailure) Error() string { return fmt.Sprint("srun ended there with status ", int(f)) }

func helperEnd(status int) error {
	if status == 0 {
		return io.EOF
	}
	return helperFailure(status)
}

func (l *sessionLink) Write(b []byte) (n int, _ error) {
	for n < len(b) {
		select {
		case l.window <- struct{}{}:
		case <-l.ended:
			return n, l.err
		}
		part := b[n:min(len(b), n+2*chunkBytes)]
		if err := json.NewEncoder(l.file).Encode(&session.Input{Stdin: part}); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

func (l *sessionLink) Close() error { return l.file.Close() }

// runHelper runs a helper that takes no input in a task, and waits for its end.
func (e *Env) runHelper(job string, task int, args ...string) error {
	l, err := e.connect(job, task, args...)
	if err != nil {
		return err
	}
	defer l.Close()
	_, err = io.Copy(io.Discard, l)
	return err
}

// signalSteps sends a signal to the ranks of all steps of a job, and not to its script. The task is one of an array,
// or else 0.
func (e *Env) signalSteps(ctx context.Context, jobName string, task uint32, signal int) error {
	ctx, cancel := context.WithTimeout(ctx, 3*dc.OpTimeout)
	defer cancel()
	_, err := chans.Await(ctx, 0, func() error {
		return e.runHelper(jobName, int(task), "signal", strconv.Itoa(signal))
	})
	return err
}
