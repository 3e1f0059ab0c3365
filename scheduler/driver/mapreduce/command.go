package mapreduce

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"
)

// checkPipeline makes bash fail if any command of its last pipeline was killed or could not start. Otherwise `a | b`
// would succeed with part of its output when a is killed. pipefail would also fail `grep x | wc -l` and `sort | head`.
const checkPipeline = `trap 'for s in "${PIPESTATUS[@]}"; do ((s < 126 || s == 141)) || exit $s; done' EXIT` + "\n"

// A command is the mapper, the combiner or the reducer.
type command struct {
	*exec.Cmd
	name     string
	searches bool // it ends with grep
	stderr   errorStream
}

type errorStream struct {
	to            io.Writer
	used, midLine bool
}

func (s *errorStream) Write(p []byte) (int, error) {
	if len(p) > 0 {
		s.used, s.midLine = true, p[len(p)-1] != '\n'
	}
	return s.to.Write(p)
}

func (t *task) command(name string, words []string, index, count int) *command {
	program := words[0]
	if line := words[0]; len(words) == 1 {
		program, words = lastProgram(line), []string{"/bin/sh", "-c", line}
		if _, err := os.Stat("/bin/bash"); err == nil {
			words = []string{"/bin/bash", "-c", checkPipeline + line}
		}
	} else if len(words) > 2 && words[1] == "-c" && strings.HasSuffix(program, "sh") {
		program = lastProgram(words[2])
	}
	c := &command{Cmd: exec.Command(words[0], words[1:]...), name: name, stderr: errorStream{to: t.stderr}}
	c.searches = slices.Contains([]string{"grep", "egrep", "fgrep", "zgrep", "rg"}, path.Base(program))
	c.Stderr, c.WaitDelay = &c.stderr, 5*time.Second
	if t.Workdir != "" {
		c.Dir = t.local(t.Workdir)
	}
	c.Env = append(c.Environ(), fmt.Sprint("DC_INDEX=", index), fmt.Sprint("DC_COUNT=", count))
	return c
}

// lastProgram returns the name of the last simple command in a line for the shell.
func lastProgram(line string) (program string) {
	start, depth, quote := 0, 0, byte(0)
	for i := 0; i <= len(line); i++ {
		switch {
		case i == len(line) || quote == 0 && depth == 0 && endsCommand(line, i):
			words := strings.Fields(line[start:i])
			if at := slices.IndexFunc(words, func(w string) bool { return !strings.Contains(w, "=") }); at >= 0 {
				program = words[at]
			}
			start = i + 1
		case line[i] == '\\' && quote != '\'' && i+1 < len(line):
			i++
		case line[i] == quote:
			quote = 0
		case quote != 0:
		case line[i] == '\'' || line[i] == '"' || line[i] == '`':
			quote = line[i]
		case line[i] == '(':
			depth++
		case line[i] == ')':
			depth = max(0, depth-1)
		}
	}
	return program
}

func endsCommand(line string, i int) bool {
	return strings.IndexByte("|&;\n", line[i]) >= 0 && (i == 0 || line[i-1] != '>' && line[i-1] != '<')
}

// run has feed write the command's input while drain reads its output. The command need not read all of its input.
func (c *command) run(feed func(io.Writer) error, drain func(io.Reader) error) error {
	stdin, errIn := c.StdinPipe()
	stdout, errOut := c.StdoutPipe()
	if err := cmp.Or(errIn, errOut); err != nil {
		return err
	}
	if err := c.Start(); errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return exitError{fmt.Errorf("%s: %w", c.name, err), 127}
	} else if err != nil {
		return exitError{fmt.Errorf("%s: %w", c.name, err), 126}
	}
	fed := make(chan error, 1)
	go func() {
		defer stdin.Close()
		err := feed(stdin)
		if errors.Is(err, syscall.EPIPE) || errors.Is(err, os.ErrClosed) {
			err = nil
		}
		fed <- err
	}()
	drained := drain(stdout)
	if drained != nil {
		stdin.Close()
		stdout.Close()
		_ = c.Process.Kill()
	}
	ended := c.wait()
	err := cmp.Or(<-fed, drained, ended)
	if err != nil && c.stderr.midLine {
		fmt.Fprintln(c.stderr.to)
	}
	return err
}

func (c *command) wait() error {
	err := c.Wait()
	if c.ProcessState == nil {
		return err
	}
	status := c.ProcessState.Sys().(syscall.WaitStatus)
	code := status.ExitStatus()
	if status.Signaled() {
		code = 128 + int(status.Signal())
	}
	if code == 0 || code == 1 && c.searches && !c.stderr.used { // grep has found nothing in this share of the input
		return nil
	}
	return exitError{fmt.Errorf("the %s command failed: %w", c.name, err), code}
}
