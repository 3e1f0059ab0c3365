package jobfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A task is one index of a job.
type task struct {
	job   *job
	index uint32
}

func (j *job) listTasks(ctx context.Context, from uint32, limit int) (indexes []uint32, err error) {
	tasks, _, err := j.room.jobs.Tasks(ctx, j.id, from, limit)
	for _, t := range tasks {
		indexes = append(indexes, t.Index)
	}
	return indexes, err
}

func (j *job) findTask(ctx context.Context, k string, index uint32) (synth.Node, error) {
	t := task{j, index}
	if _, _, err := t.read(ctx); err != nil {
		return nil, err
	}
	children := append(t.statusFiles(k+"/status"), synth.StatusFiles("usage", k+"/usage", t.usage)...)
	return synth.Static(k, append(children, []synth.Named{
		{Name: "ctl", Node: synth.Ctl(k+"/ctl", synth.CtlSpec{Attr: j.owned(0o644), Commands: j.taskVerbs(&index)})},
		{Name: "env", Node: t.sight(k+"/env", work.Look_ENV)},
		{Name: "exec", Node: synth.Clone(k+"/exec", synth.CloneSpec{
			Attr: j.owned(0o600), Usage: execUsage, Max: maxExecBytes, Screen: screenExec, Commit: t.exec,
		})},
		{Name: "exit", Node: t.line(k+"/exit", func(t *work.Task, _ string) any { return exitOf(t) })},
		{Name: "files", Node: workDir{workFile{t, k + "/files", ""}}},
		{Name: "node", Node: t.line(k+"/node", func(_ *work.Task, node string) any { return node })},
		{Name: "pid", Node: t.line(k+"/pid", func(t *work.Task, _ string) any { return pidOf(t) })},
		{Name: "session", Node: sessionFile{t, k + "/session"}},
		{Name: "stack", Node: t.sight(k+"/stack", work.Look_STACK)},
		{Name: "stderr", Node: t.output(k+"/stderr", work.Look_STDERR)},
		{Name: "stdout", Node: t.output(k+"/stdout", work.Look_STDOUT)},
		{Name: "wait", Node: stream(j, k+"/wait", synth.Attr{}, t.wait)},
	}...)...), nil
}

// read gives the task as it is now, and the name of its node.
func (t task) read(ctx context.Context) (*work.Task, string, error) {
	tasks, nodes, err := t.job.room.jobs.Tasks(ctx, t.job.id, t.index, 1)
	if len(tasks) == 0 || tasks[0].Index != t.index {
		return nil, "", cmp.Or(err, error(dc.Errorf(dc.NotFound, "job.read", t.job.record.Name, "the job has no task %d", t.index)))
	}
	return tasks[0], nodes[tasks[0].Node], nil
}

func (t task) attempt(now *work.Task) *work.Attempt {
	return &work.Attempt{Job: t.job.id, Task: t.index, Number: now.Attempt}
}

// look asks the node of the latest attempt. It gives nil, and no error, if there is nothing to see.
func (t task) look(ctx context.Context, l *work.Look) (*work.Sight, error) {
	now, _, err := t.read(ctx)
	if err != nil {
		return nil, err
	}
	return t.lookAt(ctx, now, l)
}

func (t task) lookAt(ctx context.Context, now *work.Task, l *work.Look) (*work.Sight, error) {
	// Output that was never copied from a node that is gone stays an error, so that nobody takes it for empty.
	if now.Attempt == 0 || now.NodeGone && l.At != work.Look_STDOUT && l.At != work.Look_STDERR {
		return nil, nil
	}
	l.Attempt = t.attempt(now)
	sight, err := t.job.room.jobs.Look(ctx, dc.NodeID(now.Node), l)
	if errors.Is(err, dc.NotFound) {
		return nil, nil
	}
	return sight, err
}

func exitOf(t *work.Task) any {
	if t.EndedMs == 0 || t.Exit < 0 {
		return nil
	}
	return t.Exit
}

func pidOf(t *work.Task) any {
	if t.Pid == 0 {
		return nil
	}
	return t.Pid
}

// line is a file of one word, or empty.
func (t task) line(key string, word func(*work.Task, string) any) synth.File {
	return value(key, func(ctx context.Context) ([]byte, error) {
		now, node, err := t.read(ctx)
		if err != nil || word(now, node) == nil || node == "" {
			return nil, err
		}
		return fmt.Appendln(nil, word(now, node)), nil
	})
}

// sight is asked of the node when it is read, not when it is listed.
func (t task) sight(key string, at work.Look_At) synth.File {
	open := func(ctx context.Context, _ uint32) (synth.Source, error) {
		sight, err := t.look(ctx, &work.Look{At: at})
		return synth.Bytes(sight.GetData()), err
	}
	return synth.Stream(key, synth.StreamSpec{Attr: t.job.owned(0o400), Open: open, Ends: true})
}

func (t task) status(ctx context.Context, now *work.Task, node string) []synth.Pair {
	pairs := []synth.Pair{
		{Key: "state", Value: work.Word(now.State)},
		{Key: "ready", Value: now.ReadyMs != 0},
		{Key: "node", Value: node},
		{Key: "pid", Value: now.Pid},
		{Key: "ports", Value: strings.Trim(fmt.Sprint(now.Ports), "[]")},
		{Key: "attempt", Value: now.Attempt},
		{Key: "version", Value: now.Version},
		{Key: "fence", Value: now.Fence},
		{Key: "failures", Value: now.Failures},
		{Key: "exit", Value: exitOf(now)},
		{Key: "reason", Value: t.reason(ctx, now)},
		{Key: "placed", Value: when(now.PlacedMs)},
		{Key: "started", Value: when(now.StartedMs)},
		{Key: "ended", Value: when(now.EndedMs)},
	}
	if len(now.Gpus) > 0 {
		pairs = append(pairs, synth.Pair{Key: "gpus", Value: strings.Trim(fmt.Sprint(now.Gpus), "[]")})
	}
	if now.OutOfMemory {
		pairs = append(pairs, synth.Pair{Key: "oom", Value: true})
	}
	return pairs
}

// recentEvents is in how many of a job's last commands the loss of a task's previous attempt is looked for.
const recentEvents = 100

// reason says why the previous attempt was lost, if the present one has nothing to say. The task's record forgets that
// when the attempt starts.
func (t task) reason(ctx context.Context, now *work.Task) (reason string) {
	if now.Reason != "" || now.Attempt < 2 {
		return now.Reason
	}
	jobs := t.job.room.jobs
	j, err := jobs.Await(ctx, t.job.id, 0)
	if err != nil {
		return ""
	}
	for next := j.Events - min(j.Events, recentEvents); next <= j.Events; {
		batches, _, err := jobs.Events(ctx, t.job.id, next)
		if err != nil || len(batches) == 0 {
			return ""
		}
		for _, batch := range batches {
			next = batch.Number + 1
			for _, e := range batch.Events {
				switch {
				case e.Task != int32(now.Index):
				case e.What == "lost":
					reason = "the previous attempt was lost: " + e.Detail
				case e.What == "exited" && (now.Active() || batch.AtMs < now.EndedMs):
					reason = ""
				}
			}
		}
	}
	return reason
}

func (t task) usage(ctx context.Context) ([]synth.Pair, error) {
	now, _, err := t.read(ctx)
	if !now.Active() {
		return nil, err
	}
	sight, err := t.lookAt(ctx, now, &work.Look{At: work.Look_USAGE})
	u := sight.GetUsage()
	return []synth.Pair{{Key: "cpu-ms", Value: u.GetCpuMicros() / 1000}, {Key: "memory", Value: u.GetMemoryBytes()}, {Key: "processes", Value: u.GetProcesses()}}, err
}

// wait blocks until the task will not run again.
func (t task) wait(ctx context.Context, next *uint64) ([]byte, error) {
	j, err := t.job.room.jobs.Await(ctx, t.job.id, *next)
	if err != nil {
		return nil, err
	}
	now, _, err := t.read(ctx)
	if err != nil {
		return nil, err
	}
	if *next = j.Events + 1; now.Active() || now.State == work.Task_PENDING {
		return nil, nil
	}
	return fmt.Appendln(nil, work.Word(now.State), "exit", cmp.Or(exitOf(now), "-")), io.EOF
}
