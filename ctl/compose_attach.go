package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"missingos/scheduler/driver/session"
	"missingos/scheduler/driver/tools"
	"missingos/srv/dc/retry"
)

// signalsPassedOn is how many of SIGINT and SIGTERM the command of `run` gets. The next one ends dcctl and the task.
const signalsPassedOn = 2

// attach runs the command of a task that has attach: true, in the steps that tools/hold.go lists. It returns the status
// as an exitError when the task has ended, and so has stored what it wrote.
func (e *Env) attach(interrupted context.Context, dir string, terminal bool) error {
	ctx, cancel := context.WithCancel(context.WithoutCancel(interrupted))
	defer cancel()
	job := filepath.Base(dir)
	commandReader, commandWriter := io.Pipe()
	statusReader, statusWriter := io.Pipe()
	defer statusWriter.Close()
	holder := e.withStreams(statusReader, commandWriter)
	go func() {
		err := holder.runSession(ctx, job, "0", &session.Start{Command: tools.AttachCommand()}, false)
		commandWriter.CloseWithError(fmt.Errorf("cannot attach to the task: %v", err))
		statusReader.Close()
	}()
	var command []string
	if err := until(interrupted, func() error { return json.NewDecoder(commandReader).Decode(&command) }); err != nil {
		return err
	}
	first, err := firstTask(e, dir)
	if err != nil {
		return err
	}

	signals := make(chan os.Signal, signalsPassedOn+1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	defer signal.Stop(signals)
	if interrupted.Err() != nil {
		return interrupted.Err()
	}
	go passSignals(ctx, cancel, dir, signals)
	err = e.runSession(ctx, job, "0", &session.Start{Command: command}, terminal)
	status, exited := errors.AsType[exitError](err)
	if !exited {
		return err
	}
	return until(ctx, func() error {
		fmt.Fprintln(statusWriter, int(status))
		if err := e.awaitExit(ctx, dir, first.Attempt); err != nil && status == 0 {
			return err
		}
		return status
	})
}

// withStreams is for a session whose input and output are data for dcctl.
func (e Env) withStreams(stdin io.Reader, stdout io.Writer) *Env {
	e.Stdin, e.Stdout, e.JSON = stdin, stdout, false
	return &e
}

func passSignals(ctx context.Context, giveUp func(), dir string, signals <-chan os.Signal) {
	defer giveUp()
	for n := 0; n <= signalsPassedOn; n++ {
		select {
		case s := <-signals:
			go tellJob(dir, fmt.Sprintf("signal %d", s)) // the mount may not answer
		case <-ctx.Done():
		}
	}
}

// awaitExit fails unless that attempt of a job's only task succeeds.
func (e *Env) awaitExit(ctx context.Context, dir string, attempt int) error {
	for retry.Sleep(ctx, lookEvery/4) {
		switch task, err := firstTask(e, dir); {
		case err != nil:
			return err
		case task.Attempt == attempt && task.State == "succeeded":
			return nil
		case task.Attempt != attempt || task.State != "running":
			return fmt.Errorf("the task has not ended normally, so its last writes may be lost: %s",
				cmp.Or(task.Reason, task.State))
		}
	}
	return ctx.Err()
}
