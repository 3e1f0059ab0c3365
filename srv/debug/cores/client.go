package cores

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/ranges"
	"missingos/srv/dc/work"
	"missingos/srv/debug"
	"missingos/srv/debug/cores/corespb"
	"missingos/srv/tree"
)

// A Job is the cores of one job, as the principal of each call's context may use them.
type Job struct {
	Client *debug.Client
	ID     uint64
}

// A File is a core, or a note about one, on some node.
type File struct {
	*corespb.File
	Node tree.Member
}

// Dump writes the cores of one task, or with nil of all that run. The error is dc.Busy if some are still being written
// and nothing has failed.
func (j Job) Dump(ctx context.Context, task *uint32) error {
	placed, err := j.placement(ctx, task)
	if err != nil {
		return err
	}
	answers, missing, err := debug.AskPlaced[corespb.DumpReply](ctx, j.Client, placed, tree.Call{
		Method: corespb.Cores_Dump_FullMethodName, Request: &corespb.DumpRequest{Job: j.ID, Task: task},
		Timeout: answerAfter + time.Second,
	})
	var found, unfinished []uint32
	for _, a := range answers {
		found, unfinished = append(found, a.Reply.Tasks...), append(unfinished, a.Reply.Unfinished...)
	}
	switch slices.Sort(unfinished); {
	case err != nil:
		return err
	case len(missing) > 0:
		return dc.Wrap(missing[0].Err, "node", missing[0].Node)
	case len(found) == 0 && task != nil:
		return dc.Errorf(dc.Invalid, "", "", "task %d is not running", *task)
	case len(found) == 0:
		return dc.Errorf(dc.Invalid, "", "", "no task is running")
	case len(unfinished) > 0:
		return dc.Errorf(dc.Busy, "", "", "still writing for tasks %s: wait until cores/TASK.partial is gone",
			ranges.Numbers(unfinished))
	}
	return nil
}

// placement has the node on which one task runs or last ran, or with nil the nodes of all running tasks.
func (j Job) placement(ctx context.Context, task *uint32) (debug.Placement, error) {
	if task == nil {
		return j.Client.Placement(ctx, j.ID)
	}
	tasks, _, err := j.Client.Jobs.Tasks(ctx, j.ID, *task, 1)
	if err != nil || len(tasks) == 0 || tasks[0].Index != *task || tasks[0].Node == 0 {
		return nil, err
	}
	return debug.Placement{dc.NodeID(tasks[0].Node): []*work.Task{tasks[0]}}, nil
}

// List returns the files of the nodes that answer, by name. It asks all nodes, because a task may have moved.
func (j Job) List(ctx context.Context) ([]File, error) {
	files, _, err := j.ask(ctx, corespb.Cores_List_FullMethodName, "", nil)
	return files, err
}

// Find returns one file. It asks other nodes only if the task's own does not have it.
func (j Job) Find(ctx context.Context, name string) (File, error) {
	task, err := taskOf(name)
	if err != nil {
		return File{}, err
	}
	placed, err := j.placement(ctx, &task)
	if err != nil {
		return File{}, err
	}
	files, silent, err := j.ask(ctx, corespb.Cores_List_FullMethodName, name, j.Client.Members(placed))
	if len(files) == 0 && silent == nil && err == nil {
		files, _, err = j.ask(ctx, corespb.Cores_List_FullMethodName, name, nil)
	}
	if len(files) == 0 {
		return File{}, cmp.Or(err, silent, errNoFile(name))
	}
	return files[0], nil
}

// Remove removes a file, also the versions that earlier attempts have left on other nodes.
func (j Job) Remove(ctx context.Context, name string) error {
	f, err := j.Find(ctx, name)
	if err != nil {
		return err
	}
	_, silent, err := j.ask(ctx, corespb.Cores_Remove_FullMethodName, name, []tree.Member{f.Node})
	if err = cmp.Or(err, silent); err == nil && f.Attempt > 1 {
		_, _, err = j.ask(ctx, corespb.Cores_Remove_FullMethodName, name, nil)
	}
	return err
}

// ask returns the file of the latest attempt for each name. silent is the error of a node that could not answer.
func (j Job) ask(ctx context.Context, method, name string, nodes []tree.Member) (files []File, silent, err error) {
	latest := map[string]File{}
	call := tree.Call{Method: method, Request: &corespb.FilesRequest{Job: j.ID, Name: name}, Nodes: nodes}
	missing := tree.Each(ctx, j.Client.Fanout, call, func(n tree.Member, reply *corespb.FilesReply) {
		for _, f := range reply.Files {
			if namePattern.MatchString(f.Name) && f.Attempt > latest[f.Name].GetAttempt() {
				latest[f.Name] = File{f, n}
			}
		}
	})
	for _, m := range missing {
		if silent = dc.Wrap(m.Err, "cores on", m.Node.Name); dc.KindOf(silent) == dc.Denied {
			return nil, nil, silent
		}
	}
	byName := func(a, b File) int { return cmp.Compare(a.Name, b.Name) }
	return slices.SortedFunc(maps.Values(latest), byName), silent, ctx.Err()
}

// Read reads up to 1 MiB of a file. It fails with dc.Stale if the file has been replaced.
func (j Job) Read(ctx context.Context, f File, dst []byte, offset int64) (int, error) {
	answers, missing := tree.Gather[corespb.ReadReply](ctx, j.Client.Fanout, tree.Call{
		Method: corespb.Cores_Read_FullMethodName, Nodes: []tree.Member{f.Node}, Timeout: answerAfter,
		Request: &corespb.ReadRequest{Job: j.ID, File: f.File, Offset: offset, Limit: uint32(len(dst))},
	})
	if len(missing) > 0 {
		return 0, dc.Wrap(missing[0].Err, "cores on", f.Node.Name)
	}
	return copy(dst, answers[0].Reply.Data), nil
}
