// Package archive keeps the output of jobs in /dc/data, in a directory of root's that is not listed: JOB/log, and JOB/TASK.ATTEMPT.stdout and stderr, by the job's
// id. Bytes lie at their logical offsets; what is not kept is a hole. Who may read what is for its callers to check.
package archive

import (
	"context"
	"errors"
	"fmt"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
)

// Files is the cluster filesystem by paths below its root; datafs.Files is one.
type Files interface {
	Stat(ctx context.Context, path string) (file.Attr, error)
	ReadAt(ctx context.Context, path string, p []byte, off int64) (int, error)
	WriteAt(ctx context.Context, path string, p []byte, off int64) error
	Append(ctx context.Context, path string, p []byte, keep int64) error
	Remove(ctx context.Context, path string) error
}

// An Archive is safe for concurrent use. Each call but Discard takes dc.OpTimeout at most.
type Archive struct {
	Files Files
	Node  dc.NodeID
	// AsCaller passes the principal of a call on to Files, which then checks it. Otherwise calls are the daemon's.
	AsCaller bool
}

const (
	keptAttempts = 3
	// logMargin is kept of a log beyond dc.MaxJobLog, for who has begun to read.
	logMargin = 16 * dc.MiB
	// KeptLogBytes is how much of a job's log is stored.
	KeptLogBytes = dc.MaxJobLog + logMargin
)

func (a *Archive) own(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, known := dc.PrincipalOf(ctx); !known || !a.AsCaller {
		ctx = dc.WithPrincipal(ctx, dc.System(a.Node))
	}
	return context.WithTimeout(dc.WithFence(ctx, dc.Fence{}), dc.OpTimeout)
}

func dir(job uint64) string { return fmt.Sprintf("%s/%d", file.JobsDir, job) }

func output(at *work.Attempt, stream work.Look_At) string {
	return fmt.Sprintf("%s/%d.%d.%s", dir(at.Job), at.Task, at.Number, work.Word(stream))
}

// Log appends whole lines to a job's log, atomically.
func (a *Archive) Log(ctx context.Context, job uint64, lines []byte) error {
	ctx, cancel := a.own(ctx)
	defer cancel()
	return a.Files.Append(ctx, dir(job)+"/log", lines, KeptLogBytes)
}

// LogSpan tells what a new reader gets of a job's log.
func (a *Archive) LogSpan(ctx context.Context, job uint64) (*work.Span, error) {
	ctx, cancel := a.own(ctx)
	defer cancel()
	attr, err := a.Files.Stat(ctx, dir(job)+"/log")
	if errors.Is(err, dc.NotFound) {
		err = nil
	}
	return &work.Span{Start: max(0, attr.Size-dc.MaxJobLog), End: attr.Size}, err
}

// ReadLog is short only at the end; dc.Stale if the offset is not kept any more.
func (a *Archive) ReadLog(ctx context.Context, job uint64, p []byte, off int64) (int, error) {
	ctx, cancel := a.own(ctx)
	defer cancel()
	n, err := a.Files.ReadAt(ctx, dir(job)+"/log", p, off)
	if errors.Is(err, dc.NotFound) {
		return 0, nil
	}
	if err != nil || n == 0 {
		return 0, err
	}
	span, err := a.LogSpan(ctx, job)
	if err == nil && off < span.Start-logMargin {
		return 0, dc.Errorf(dc.Stale, "job.log", "", "the reader is more than %d MiB behind (MaxJobLog); open the log again", dc.MaxJobLog/dc.MiB)
	}
	return n, err
}

// Seal stores a part of an attempt's output, durably.
func (a *Archive) Seal(ctx context.Context, at *work.Attempt, stream work.Look_At, off int64, data []byte) error {
	ctx, cancel := a.own(ctx)
	defer cancel()
	return a.Files.WriteAt(ctx, output(at, stream), data, off)
}

// Read reads it back.
func (a *Archive) Read(ctx context.Context, at *work.Attempt, stream work.Look_At, p []byte, off int64) (int, error) {
	ctx, cancel := a.own(ctx)
	defer cancel()
	return a.Files.ReadAt(ctx, output(at, stream), p, off)
}

// Forget makes room for an attempt's output by removing that of an earlier one. What it cannot remove goes with the job.
func (a *Archive) Forget(ctx context.Context, at *work.Attempt) {
	if at.Number <= keptAttempts {
		return
	}
	ctx, cancel := a.own(ctx)
	defer cancel()
	for _, stream := range []work.Look_At{work.Look_STDOUT, work.Look_STDERR} {
		_ = a.Files.Remove(ctx, output(&work.Attempt{Job: at.Job, Task: at.Task, Number: at.Number - keptAttempts}, stream))
	}
}

// Discard removes all of a job.
func (a *Archive) Discard(ctx context.Context, job uint64) error {
	return a.Files.Remove(dc.WithPrincipal(ctx, dc.System(a.Node)), dir(job))
}
