package ctl

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/span"
	"missingos/srv/dc/strict"
)

// As in a shell.
const (
	exitCannotRun = 126
	exitNoCommand = 127
	exitSignal    = 128
)

type traceOptions struct {
	count, slow  bool
	task, output string
}

func traceCommands() []*Command {
	return []*Command{{
		Noun: "trace", Args: "[FILTER ...] [-- COMMAND [ARG ...]] | ID", keepDashes: true,
		Short: "show the operations on /dc as they happen, or the steps of one",
		Long: "Prints a line for each operation on any node, until Ctrl-C: TIME NODE WHO OP PATH RESULT TOOK ID. The " +
			"filters are job=JOB user=USER node=NODE op=OP path=PREFIX slower=10ms errors. Users see their own " +
			"operations, and root sees all.\n" +
			"With a command, it runs that and prints the operations of the command and its descendants, to standard " +
			"error. With an ID, it prints the steps of that operation on all nodes.\n" +
			"With plain tools: cat /dc/trace/live, /dc/trace/slow, /dc/trace/id/ID or /dc/trace/job/JOB/TASK",
		Example: "dcctl trace job=web slower=10ms\ndcctl trace -c -- cp -r src /dc/data/\n" +
			"dcctl trace --slow op=write\ndcctl trace --task web/0",
		Exits: "; with a command, the command's own status",
		Flags: func(fs *flag.FlagSet) any {
			o := &traceOptions{}
			fs.BoolVar(&o.count, "c", false, "print calls, errors and time for each kind of operation at the end")
			fs.BoolVar(&o.slow, "slow", false, "list the recent slow and failed operations")
			fs.StringVar(&o.task, "task", "", "print the trace of the task `JOB/N`")
			fs.StringVar(&o.output, "o", "", "write the trace to this `file`")
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			return runTrace(ctx, env, opts.(*traceOptions), args)
		},
	}}
}

func runTrace(ctx context.Context, env *Env, o *traceOptions, args []string) (err error) {
	filters, command, out := args, []string(nil), env.Stdout
	if i := slices.Index(args, "--"); i >= 0 {
		filters, command, out = args[:i], args[i+1:], env.Stderr
		if len(command) == 0 || o.slow {
			return usagef("-- needs a command after it, and does not go with --slow")
		}
	}
	file, err := o.traceFile(args)
	if err != nil {
		return err
	}
	if o.output != "" {
		f, createErr := os.Create(o.output)
		if createErr != nil {
			return createErr
		}
		defer func() { err = cmp.Or(f.Close(), err) }()
		out = f
	}
	if file != "" {
		if env.JSON {
			file += ".json"
		}
		to := *env
		to.Stdout = out
		return until(ctx, func() error { return to.copyOut(file) })
	}
	words := quoteFilters(filters)
	if env.JSON || o.count {
		words = append(words, "format=json")
	}
	if !o.count {
		return traceLines(ctx, env, o.slow, words, command, out)
	}
	sum := &traceSummary{}
	err = traceLines(ctx, env, o.slow, words, command, sum)
	if errors.Is(err, context.Canceled) { // Ctrl-C is how one asks for the sums
		err = nil
	}
	if _, exited := errors.AsType[exitError](err); err != nil && !exited {
		return err
	}
	return cmp.Or(sum.print(out, env.JSON), err)
}

// traceFile returns the file of the one trace that is asked for, or "" if lines are.
func (o *traceOptions) traceFile(args []string) (file string, err error) {
	if o.task != "" {
		job, task, _ := strings.Cut(o.task, "/")
		if _, err := strconv.ParseUint(task, 10, 32); err != nil || job == "" {
			return "", usagef("--task takes a job and the number of a task, such as web/0")
		}
		file = "trace/job/" + job + "/" + task
	} else if len(args) > 0 {
		if _, ok := span.ParseID(args[0]); ok {
			file, args = "trace/id/"+args[0], args[1:]
		}
	}
	if file != "" && (len(args) > 0 || o.count || o.slow) {
		return "", usagef("an id or --task takes no filters, no command, no -c and no --slow")
	}
	return file, nil
}

// quoteFilters keeps a value with spaces in one word.
func quoteFilters(filters []string) (words []string) {
	for _, word := range filters {
		if name, value, _ := strings.Cut(word, "="); name == "path" && strings.ContainsAny(value, strict.Space+`"`) {
			word = name + "=" + strconv.Quote(value)
		}
		words = append(words, word)
	}
	return words
}

func traceLines(ctx context.Context, env *Env, slow bool, words, command []string, out io.Writer) error {
	name := "trace/live"
	switch {
	case slow:
		name = "trace/.dc/slow"
	case command != nil:
		words = append(words, "children")
	default:
		words = append(words, "others") // the output may go to a file of /dc
	}
	f, err := env.openStream(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.WriteString(strings.Join(words, " ") + "\n"); err != nil {
		return err
	}
	copyLines := func() error {
		_, err := io.CopyBuffer(onlyWriter{out}, onlyReader{f}, make([]byte, 256<<10))
		return err
	}
	if command == nil {
		return until(ctx, copyLines)
	}
	copied := make(chan error, 1)
	go func() { copied <- copyLines() }()
	status, err := runTraced(env, command)
	traceErr := endTrace(env)
	if traceErr == nil {
		_, traceErr = chans.Await(ctx, printGrace, func() error { return <-copied })
	}
	if traceErr != nil {
		fmt.Fprintln(env.Stderr, "dcctl: the trace is incomplete:", traceErr)
	}
	if err != nil {
		fmt.Fprintln(env.Stderr, "dcctl:", err)
	}
	if status != 0 {
		return exitError(status)
	}
	return nil
}

// endTrace has the daemon send the last lines and end the stream.
func endTrace(env *Env) error {
	path, err := env.inTree("trace/.dc/ctl")
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.WriteString("end\n")
	return err
}

// runTraced runs a command to its end, and returns its status as a shell would. It adopts the command's orphans, which
// so stay descendants of this process.
func runTraced(env *Env, command []string) (status int, err error) {
	family, err := adoptOrphans()
	if err != nil {
		return ExitFailed, err
	}
	defer family.close()
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, unix.SIGINT, unix.SIGTERM)
	defer signal.Stop(signals)
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = env.Stdin, env.Stdout, env.Stderr
	if err := cmd.Start(); errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return exitNoCommand, err
	} else if err != nil {
		return exitCannotRun, err
	}
	ended := make(chan struct{})
	defer close(ended)
	go family.reap(cmd.Process.Pid, ended)
	go func() {
		for {
			select {
			case sig := <-signals:
				if sig != unix.SIGINT || !inForeground() { // a terminal has sent Ctrl-C to the command itself
					_ = cmd.Process.Signal(sig)
				}
			case <-ended:
				return
			}
		}
	}()
	if err := cmd.Wait(); cmd.ProcessState == nil {
		return ExitFailed, err
	}
	if wait := cmd.ProcessState.Sys().(syscall.WaitStatus); wait.Signaled() {
		return exitSignal + int(wait.Signal()), nil
	}
	return cmd.ProcessState.ExitCode(), nil
}

// inForeground tells whether this process is in the foreground of a terminal.
func inForeground() bool {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	defer tty.Close()
	group, err := unix.IoctlGetUint32(int(tty.Fd()), unix.TIOCGPGRP)
	return err == nil && int(group) == unix.Getpgrp()
}
