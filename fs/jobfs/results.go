package jobfs

import (
	"context"
	"encoding/json"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

const (
	// maxInlineBytes is the longest output that a result includes.
	maxInlineBytes = 4 * dc.KiB
	// resultsPage is how many tasks are read at once, and resultReaders how many of their outputs.
	resultsPage   = 256
	resultReaders = 32
	// resultsPause is the least time between two looks at the events, so that a busy job is read in batches.
	resultsPause = 25 * time.Millisecond
)

// A result is a line of the file results.
type result struct {
	Task    uint32       `json:"task"`
	State   string       `json:"state"`
	Node    string       `json:"node,omitzero"`
	Attempt uint32       `json:"attempt"`
	Version uint32       `json:"version"`
	Exit    *int32       `json:"exit,omitzero"`
	Started string       `json:"started,omitzero"`
	Reason  string       `json:"reason,omitzero"`
	Stdout  resultOutput `json:"stdout"`
	Stderr  resultOutput `json:"stderr"`
}

type resultOutput struct {
	Size    int64  `json:"size"`             // of what is kept
	Dropped int64  `json:"dropped,omitzero"` // the bytes before that
	Data    []byte `json:"base64,omitzero"`
	Error   string `json:"error,omitzero"`
}

// A resultReader reports each task of a job once, when it has ended for good. It reads only the tasks that events name.
// It scans all of them when it has missed events, and at the end, since tasks that never started have no event.
// The exported fields are its position.
type resultReader struct {
	job      *job
	Reported map[uint32]bool
	Event    uint64 // the next to read
	looked   time.Time

	Named    []uint32 // tasks to read, ascending
	Scanning bool
	From     uint32 // of the scan
	Ended    bool
}

func (j *job) results(ctx context.Context, r *resultReader) ([]byte, error) {
	if r.job = j; r.Reported == nil {
		r.Reported, r.Event = map[uint32]bool{}, 1
	}
	return r.next(ctx)
}

// next changes nothing if it fails, so that it can be called again.
func (r *resultReader) next(ctx context.Context) ([]byte, error) {
	switch {
	case r.Scanning:
		text, tasks, err := r.page(ctx, r.From, resultsPage)
		if r.Scanning = err != nil || len(tasks) == resultsPage; len(tasks) > 0 {
			r.From = tasks[len(tasks)-1].Index + 1
		}
		return text, err
	case r.Ended:
		return nil, io.EOF
	case len(r.Named) > 0:
		n, _ := slices.BinarySearch(r.Named, r.Named[0]+resultsPage)
		text, _, err := r.page(ctx, r.Named[0], int(r.Named[n-1]-r.Named[0])+1)
		if err == nil {
			r.Named = r.Named[n:]
		}
		return text, err
	}
	return nil, r.awaitEvents(ctx)
}

func (r *resultReader) awaitEvents(ctx context.Context) error {
	time.Sleep(resultsPause - time.Since(r.looked))
	jobs := r.job.room.jobs
	now, err := jobs.Await(ctx, r.job.id, r.Event)
	r.looked, r.From = time.Now(), 0
	switch {
	case err != nil:
		return err
	case now.Ended():
		r.Scanning, r.Ended = true, true
		return nil
	case now.Events < r.Event:
		return nil
	}
	batches, _, err := jobs.Events(ctx, r.job.id, r.Event)
	if len(batches) > 0 && batches[0].Number > r.Event {
		r.Scanning, r.Event = true, now.Events+1
		return nil
	}
	for _, batch := range batches {
		r.Event = batch.Number + 1
		for _, e := range batch.Events {
			if e.What == "exited" || e.What == "lost" {
				r.Named = append(r.Named, uint32(e.Task))
			}
		}
	}
	slices.Sort(r.Named)
	return err
}

// page reads some tasks, and returns them and the lines of those that are to be reported.
func (r *resultReader) page(ctx context.Context, from uint32, limit int) ([]byte, []*work.Task, error) {
	tasks, nodes, err := r.job.room.jobs.Tasks(ctx, r.job.id, from, limit)
	if err != nil {
		return nil, nil, err
	}
	lines := make([][]byte, len(tasks))
	var readers errgroup.Group
	readers.SetLimit(resultReaders)
	for i, t := range tasks {
		if !t.Active() && t.State != work.Task_PENDING && !r.Reported[t.Index] {
			readers.Go(func() error {
				lines[i] = task{r.job, t.Index}.result(ctx, t, nodes[t.Node])
				return ctx.Err()
			})
		}
	}
	if err := readers.Wait(); err != nil {
		return nil, nil, err
	}
	for i, t := range tasks {
		if lines[i] != nil {
			r.Reported[t.Index] = true
		}
	}
	return slices.Concat(lines...), tasks, nil
}

func (t task) result(ctx context.Context, now *work.Task, node string) []byte {
	r := result{
		Task: now.Index, State: work.Word(now.State), Node: node, Attempt: now.Attempt, Version: now.Version,
		Reason: oneLine.Replace(now.Reason),
	}
	if now.StartedMs != 0 {
		r.Started = stamp(now.StartedMs)
	}
	if exitOf(now) != nil { // otherwise it never began, or its node is lost and would not answer
		r.Exit = &now.Exit
		r.Stdout, r.Stderr = t.resultOutput(ctx, now, work.Look_STDOUT), t.resultOutput(ctx, now, work.Look_STDERR)
	}
	line, _ := json.Marshal(r)
	return append(line, '\n')
}

func (t task) resultOutput(ctx context.Context, now *work.Task, stream work.Look_At) resultOutput {
	span := [...]*work.Span{now.Sealed.GetStdout(), now.Sealed.GetStderr()}[stream]
	if now.Sealed == nil {
		ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		sight, err := t.lookAt(ctx, now, &work.Look{At: stream})
		if err != nil {
			return resultOutput{Error: err.Error()}
		}
		if sight == nil && now.StartedMs != 0 {
			return resultOutput{Error: "it could not be copied to /dc/data, and its node no longer has it"}
		}
		span = sight.GetSpan()
	}
	out := resultOutput{Size: span.GetEnd() - span.GetStart(), Dropped: span.GetStart()}
	out.Data = span.GetData()
	if len(out.Data) == 0 && now.Sealed != nil && out.Size > 0 && out.Size <= maxInlineBytes {
		data := make([]byte, out.Size)
		n, err := t.job.room.archive.Read(ctx, t.attempt(now), stream, data, out.Dropped)
		if err == nil && n == len(data) {
			out.Data = data // otherwise the task's own file has it, or gives the error
		}
	}
	return out
}
