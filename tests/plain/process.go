package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A call is the arguments of a way.
type call struct{ src, dst, request string }

var errHung = errors.New("it hangs")

// perform runs a way. It returns errHung if it had to be killed, and ends the program if even that does not help.
func (t *table) perform(ctx context.Context, w way, c call) (err error) {
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	stuck := time.AfterFunc(t.timeout+time.Minute, func() {
		log.Fatalf("FAIL %s: %s from %s to %s hangs, and SIGKILL does not end it", t.place, w.name, c.src, c.dst)
	})
	defer stuck.Stop()
	if w.script != "" {
		err = t.runScript(ctx, w, c)
	} else {
		err = t.workers.call(ctx, filepath.Dir(t.program), w, c)
	}
	if err != nil && ctx.Err() != nil {
		return errHung
	}
	return err
}

// runScript gives the script its source as an argument, or a clone file as standard input.
func (t *table) runScript(ctx context.Context, w way, c call) error {
	argv := append(strings.Fields(w.program), "-c", w.script, "sh", c.src)
	if c.request != "" {
		argv = append(strings.Fields(w.program), "-c", `exec <>"$SRC"; echo "$REQUEST" >&0 || exit; `+w.script)
	}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), "LC_ALL=C", "SRC="+c.src, "DST="+c.dst, "REQUEST="+c.request, "TMP="+t.localPath())
	cmd.Dir, cmd.SysProcAttr, cmd.WaitDelay = t.scratch, &syscall.SysProcAttr{Setpgid: true}, 5*time.Second
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %.250q", err, out)
	}
	return nil
}

// intoPipe runs a way with a pipe as its destination, and returns what has arrived. It calls each for every line.
func (t *table) intoPipe(ctx context.Context, s *setup, w way, c call, each func(line string)) (string, error) {
	c.dst = t.localPath()
	defer os.Remove(c.dst)
	keep := s.pipe(c.dst) // without a writer, the reader would end before the way has opened the pipe
	defer keep.Close()
	pipe, err := os.Open(c.dst)
	if err != nil {
		s.err = errors.Join(s.err, err)
		return "", err
	}
	defer pipe.Close()
	done := make(chan error)
	go func() {
		err := t.perform(ctx, w, c)
		_ = keep.Close()
		done <- err
	}()
	var got strings.Builder
	for r := bufio.NewReader(pipe); ; {
		line, err := r.ReadString('\n')
		got.WriteString(line)
		if err != nil {
			return got.String(), <-done
		}
		each(line)
	}
}

// pipe makes a named pipe and opens it.
func (s *setup) pipe(path string) (f *os.File) {
	err := syscall.Mkfifo(path, 0o600)
	if err == nil {
		f, err = os.OpenFile(path, os.O_RDWR, 0)
	}
	s.err = errors.Join(s.err, err)
	return f
}

type worker struct {
	cmd     *exec.Cmd
	calls   io.Writer
	answers *bufio.Reader
}

type workerPool struct {
	mu   sync.Mutex
	idle map[string][]*worker // by command line
}

func (p *workerPool) call(ctx context.Context, dir string, w way, c call) error {
	k, err := p.take(dir, w.program)
	if err != nil {
		return err
	}
	spare := context.AfterFunc(ctx, func() { _ = k.cmd.Process.Kill() })
	fmt.Fprintf(k.calls, "%s\t%s\t%s\t%s\n", w.name, c.src, c.dst, c.request)
	answer, err := k.answers.ReadString('\n')
	if !spare() || err != nil {
		return fmt.Errorf("the worker has ended: %w", k.cmd.Wait())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle[w.program] = append(p.idle[w.program], k)
	if answer != "ok\n" {
		return errors.New(strings.TrimSpace(answer))
	}
	return nil
}

func (p *workerPool) take(dir, program string) (*worker, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.idle == nil {
		p.idle = map[string][]*worker{}
	}
	if idle := p.idle[program]; len(idle) > 0 {
		p.idle[program] = idle[:len(idle)-1]
		return idle[len(idle)-1], nil
	}
	argv := strings.Fields(program)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	calls, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	answers, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &worker{cmd, calls, bufio.NewReader(answers)}, cmd.Start()
}

func (p *workerPool) close() {
	for _, idle := range p.idle {
		for _, k := range idle {
			_ = k.cmd.Process.Kill()
			_ = k.cmd.Wait()
		}
	}
}
