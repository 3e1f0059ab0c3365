package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// Batches calls fn once with each batch job that q selects and the caller may read. Jobs are read by pages, so they are
// not all of one moment.
func (j *Jobs) Batches(ctx context.Context, q work.BatchQuery, fn func(*work.BatchJob) error) error {
	r := &dcpb.JobsBatchesRequest{
		Ids: slices.Sorted(slices.Values(q.IDs)), SinceMs: q.SinceMs, Uids: q.UIDs, Mine: q.Mine, Names: q.Names,
	}
	live := map[uint64]bool{} // these come again if they end meanwhile
	for {
		page, err := j.batches(ctx, r)
		if err != nil {
			return err
		}
		for _, b := range page.Batches {
			if live[b.Job.Id] {
				continue
			}
			if !b.Job.Ended() {
				live[b.Job.Id] = true
			}
			whole, err := j.completeBatch(ctx, b, page.Nodes)
			if err == nil && whole != nil {
				err = fn(whole)
			}
			if err != nil {
				return err
			}
		}
		if r.From = page.Next; r.From == nil {
			return nil
		}
	}
}

func (j *Jobs) batches(ctx context.Context, r *dcpb.JobsBatchesRequest) (*dcpb.JobsBatches, error) {
	page, err := callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Batches, func(h *dcpb.Header) *dcpb.JobsBatchesRequest {
		r := proto.CloneOf(r)
		r.Header = h
		return r
	})
	if errors.Is(err, dc.Unsupported) {
		return nil, dc.Errorf(dc.Unsupported, "job.query", "",
			"the leader of the jobs group runs a release before 0.13, which has no such query; upgrade it first")
	}
	return page, err
}

// completeBatch reads the rest of a job's tasks. It returns nil if the job is removed meanwhile.
func (j *Jobs) completeBatch(
	ctx context.Context, b *dcpb.JobsBatches_Batch, nodes map[uint64]string,
) (*work.BatchJob, error) {
	whole := batchJob(b)
	for {
		for _, t := range b.Tasks {
			whole.Tasks = append(whole.Tasks, batchTask(b.Job, t, nodes[t.Node]))
		}
		if b.NextTask == 0 {
			return whole, nil
		}
		page, err := j.batches(ctx, &dcpb.JobsBatchesRequest{Ids: []uint64{whole.ID}, FromTask: b.NextTask})
		if err != nil || len(page.Batches) == 0 {
			return nil, err
		}
		b, nodes = page.Batches[0], page.Nodes
	}
}

func batchJob(b *dcpb.JobsBatches_Batch) *work.BatchJob {
	j, s := b.Job, b.Summary
	out := &work.BatchJob{
		ID: j.Id, IDs: j.Ids, Dir: j.Name, Name: cmp.Or(s.Name, j.Name), UID: j.Owner.GetUid(), GID: j.Owner.GetGid(),
		Phase: work.Word(j.Phase), Paused: j.Paused, SubmittedMs: j.SubmittedMs, EndedMs: j.EndedMs,
		Count: j.Count, Need: work.QuantitiesOf(b.Need), TimeMs: s.TimeMs, Partition: s.Partition, Account: s.Account,
		Processes: s.Tasks, CPUsPerTask: s.CpusPerTask, NoRequeue: s.NoRequeue, BeginMs: s.BeginMs,
		Comment: s.Comment, Command: s.Command, Workdir: s.Workdir, Stdin: s.Stdin, Stdout: s.Stdout, Stderr: s.Stderr,
		Tasks: []work.BatchTask{},
	}
	if !b.Named {
		out.Dir = fmt.Sprintf("%s/runs/%d", j.Name, j.Run)
	}
	for _, d := range j.Awaits {
		out.After = append(out.After, work.BatchDependency{ID: d.Job, On: work.Word(d.On)})
	}
	if s.Array || s.Nodes <= 1 && j.Count > 1 { // scale makes an array of a single task
		out.Array = &work.BatchArray{First: int(s.First), Step: int(s.Step), Parallel: int(s.Parallel)}
		for _, index := range s.Indexes {
			out.Array.Indexes = append(out.Array.Indexes, int(index))
		}
	}
	return out
}

func batchTask(j *work.Job, t *work.Task, node string) work.BatchTask {
	out := work.BatchTask{
		Task: t.Index, State: work.Word(t.State), Attempt: t.Attempt, Node: node,
		PlacedMs: t.PlacedMs, EndedMs: t.EndedMs,
		Ending: t.Active() && (!t.Staying() || t.Version != j.Effective || j.Phase == work.Job_STOPPING),
		Lost:   t.Cause == work.Task_LOST, TimedOut: t.TimedOut, OutOfMemory: t.OutOfMemory,
	}
	if len(t.Gpus) > 0 {
		out.GPUs = &t.Gpus
	}
	if c := t.Consumed; c != nil {
		out.Usage = work.BatchUsage{UserMicros: c.UserMicros, SystemMicros: c.SystemMicros, MaxRSSBytes: c.MaxRssBytes}
	}
	if t.Attempt > 0 && !t.Active() {
		out.Exit = &t.Exit
	}
	return out
}
