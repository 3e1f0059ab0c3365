package ctl

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// whyAfter is how long a job may have no running task before the reason is shown.
const whyAfter = 2 * time.Second

// A shellSpec is the spec of a job of each or xargs. Its JSON is read as YAML.
type shellSpec struct {
	Name        string            `json:"name,omitzero"`
	Type        string            `json:"type"`
	Count       int               `json:"count,omitzero"`
	Command     []string          `json:"command"`
	Env         map[string]string `json:"env,omitempty"`
	Constraints []string          `json:"constraints,omitempty"`
	Spread      string            `json:"spread,omitzero"`
	Parallel    int               `json:"parallel"`
	Retries     int               `json:"retries,omitzero"`
	MaxFailures int               `json:"max-failures,omitzero"`
	Time        string            `json:"time,omitzero"`
	Host        bool              `json:"host,omitzero"`
	CPU         string            `json:"cpu"`
	Memory      string            `json:"memory"`
	OOM         string            `json:"oom,omitzero"`
}

// submit returns the directory of the new job.
func (s *shellSpec) submit(ctx context.Context, env Env) (string, error) {
	text, _ := json.Marshal(s)
	env.Stdin = bytes.NewReader(text)
	dir, err := env.submit(ctx, "-")
	if s.OOM != "" && (errors.Is(err, syscall.EOPNOTSUPP) || errors.Is(err, syscall.EINVAL)) {
		s.OOM = "" // the upgrade to 0.13 is not finalized, and 0.12 does not know the key; see failure
		return s.submit(ctx, env)
	}
	return dir, err
}

// A taskResult is a line of a job's file results.
type taskResult struct {
	Task, Attempt, Version int
	State, Node, Reason    string
	Exit                   *int
	Started                *string
	Stdout, Stderr         taskOutput

	dir string // of the job
}

type taskOutput struct {
	Size, Dropped int64  // Size is -1 if it is not known
	Data          []byte `json:"base64"`
	Error         string
}

// load fetches the output that did not come with the result.
func (t *taskResult) load() error {
	dir := fmt.Sprintf("%s/tasks/%d/", t.dir, t.Task)
	return cmp.Or(t.Stdout.load(dir+"stdout"), t.Stderr.load(dir+"stderr"))
}

func (o *taskOutput) load(path string) (err error) {
	if o.Error != "" {
		return fmt.Errorf("cannot read the output: %s", o.Error)
	}
	if int64(len(o.Data)) == o.Size {
		return nil
	}
	if o.Data, err = os.ReadFile(path); err == nil && int64(len(o.Data)) < o.Size {
		return fmt.Errorf("%s has only %d of %d bytes", path, len(o.Data), o.Size)
	}
	return err
}

// failure says what went wrong with a task; "" if nothing did.
func (t *taskResult) failure() (text string) {
	if t.State != "succeeded" {
		text = cmp.Or(t.Reason, t.State)
	} else if strings.Contains(t.Reason, work.RanOutOfMemory) { // of a job that could not have `oom: fail`
		text = t.Reason
	}
	if dropped := t.Stdout.Dropped + t.Stderr.Dropped; dropped > 0 {
		text = fmt.Sprintf("%s; the first %d bytes of its output are lost, because at most %d MiB are kept "+
			"(MaxTaskOutput); write it to /dc/data", cmp.Or(text, "exit status 0"), dropped, dc.MaxTaskOutput/dc.MiB)
	}
	return text
}

// An outcomeJSON is what each and xargs print of every task with --json.
type outcomeJSON struct {
	State  string  `json:"state"`
	Exit   *int    `json:"exit"`
	Reason *string `json:"reason"`
	Stdout string  `json:"stdout"`
	Stderr string  `json:"stderr"`
	// These have the exact bytes of an output that is not UTF-8.
	StdoutBytes []byte `json:"stdout_base64,omitzero"`
	StderrBytes []byte `json:"stderr_base64,omitzero"`
}

func (t *taskResult) outcome(failure string) outcomeJSON {
	o := outcomeJSON{State: t.State, Exit: t.Exit, Stdout: string(t.Stdout.Data), Stderr: string(t.Stderr.Data)}
	if reason := cmp.Or(failure, t.Reason); reason != "" {
		o.Reason = &reason
	}
	if !utf8.ValidString(o.Stdout) {
		o.StdoutBytes = t.Stdout.Data
	}
	if !utf8.ValidString(o.Stderr) {
		o.StderrBytes = t.Stderr.Data
	}
	return o
}

// followResults calls take for each task of a job as it ends, and tick now and then, until the job has ended or either
// fails. tick is told for how long no task has run.
func followResults(
	ctx context.Context, dir string, take func(*taskResult) error, tick func(s *jobStatus, idle time.Duration) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, ended := make(chan *taskResult), make(chan error, 1)
	go func() { // a blocked read ends with the job
		ended <- readResults(dir, func(t *taskResult) bool {
			select {
			case results <- t:
			case <-ctx.Done():
			}
			return ctx.Err() == nil
		})
	}()
	ticker := time.NewTicker(lookEvery)
	defer ticker.Stop()
	var err error
	for busy, finished := time.Now(), 0; err == nil; {
		select {
		case t := <-results:
			err = take(t)
		case <-ticker.C:
			var s jobStatus
			if until(ctx, func() error { return readStatus(dir+"/status", &s) }) != nil {
				continue // the stream outlasts an election, and fails if the job is gone
			}
			if s.Running > 0 || s.Succeeded+s.Failed != finished || isEnd(s.Phase) {
				busy, finished = time.Now(), s.Succeeded+s.Failed
			}
			err = tick(&s, time.Since(busy))
			ticker.Reset(lookEvery)
		case err := <-ended:
			return cmp.Or(context.Cause(ctx), err)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return err
}

func readResults(dir string, yield func(*taskResult) bool) error {
	f, err := os.Open(dir + "/results")
	if errors.Is(err, fs.ErrNotExist) {
		return readResults011(dir, yield)
	} else if err != nil {
		return err
	}
	defer f.Close()
	for lines := json.NewDecoder(f); ; {
		t := &taskResult{dir: dir}
		if err := lines.Decode(t); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil || !yield(t) {
			return err
		}
	}
}

// readResults011 is for a daemon of release 0.11, which has no file results. It gives them when the job has ended.
func readResults011(dir string, yield func(*taskResult) bool) error {
	if end := <-awaitEnd(dir); end.err != nil {
		return end.err
	}
	tasks, err := (&Env{impatient: true}).readTable(dir + "/ps")
	for i := 0; err == nil && i < len(tasks.rows); i++ {
		t := &taskResult{dir: dir, Stdout: taskOutput{Size: -1}, Stderr: taskOutput{Size: -1}}
		text, _ := json.Marshal(tasks.object(tasks.rows[i]))
		if err = json.Unmarshal(text, t); err == nil && !yield(t) {
			break
		}
	}
	return err
}

// killJob kills a job's tasks, and waits for that for as long as it takes to notice a dead node.
func killJob(dir string) error {
	if err := tellJob(dir, "kill"); err != nil {
		return err
	}
	select {
	case <-awaitEnd(dir):
	case <-time.After(dc.SessionTTL + dc.OpTimeout):
	}
	return nil
}

// removeJob kills a job if it is live, and removes it. It only warns if it cannot.
func (e *Env) removeJob(dir string) {
	err := killJob(dir)
	if err == nil {
		err = os.Remove(dir)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		fmt.Fprintln(e.Stderr, "dcctl: cannot remove the job:", err)
	}
}
