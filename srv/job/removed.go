package job

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// This file keeps out of answers the nodes that have been removed, or were those of the cluster before a restore. Their
// records stay while live jobs or local volumes name them, and those of full members for good.

// noteRemovedLocked takes removals from the cluster map, of which the jobs group gets no news.
func (t *term) noteRemovedLocked() {
	for _, n := range t.broker.Cell.Nodes() {
		n.Removed = !n.Live && t.cfg.isRemoved(n.Id)
	}
}

// forgetWorkers deletes the records of removed workers that nothing needs, since workers may come and go all the time.
// The cell keeps them until the term ends. Jobs that have ended get their names from the cluster map.
func (t *term) forgetWorkers(ctx context.Context) error {
	if t.cfg.Formats.Check(dc.Format016) != nil {
		return nil
	}
	var nodes []*work.Node
	removed := t.removedWorkers()
	err := t.replica.Local(func(rd storage.Reader) error {
		for _, id := range removed {
			if job.Node(rd, id) != nil {
				nodes = append(nodes, &work.Node{Id: id})
			}
		}
		return nil
	})
	if err != nil || len(nodes) == 0 {
		return err
	}
	named := map[uint64]bool{}
	err = t.confirmed(ctx, func() error {
		for j := range t.broker.Cell.Jobs() {
			for _, task := range j.Tasks {
				if j.Kind != work.Job_SYSTEM || task.Active() { // or it would keep each worker that it has ever met
					named[task.GetNode()] = true
				}
			}
		}
		for v := range t.broker.Cell.Locals() {
			named[v.Node] = true
		}
		return nil
	})
	nodes = slices.DeleteFunc(nodes, func(n *work.Node) bool { return named[n.Id] })
	for some := range slices.Chunk(nodes, dc.MaxPlanSteps) {
		if err == nil {
			op := &command.JobsCommand_ForgetNodes{ForgetNodes: &command.JobsExpire{Nodes: some}}
			_, err = t.insist(ctx, &command.JobsCommand{Op: op})
		}
	}
	return err
}

// removedWorkers leaves out those of the cluster before a restore, which a resumed job may name.
func (t *term) removedWorkers() (ids []uint64) {
	t.lock()
	defer t.mu.Unlock()
	for _, n := range t.broker.Cell.Nodes() {
		if m, _ := t.cfg.Member(dc.NodeID(n.Id)); !n.Live && !n.Former && m.Worker && m.Removed {
			ids = append(ids, n.Id)
		}
	}
	return ids
}

// removedNames tells for each name whether all nodes that have had it are removed.
func (t *term) removedNames() map[string]bool {
	t.lock()
	defer t.mu.Unlock()
	t.noteRemovedLocked()
	names := map[string]bool{}
	for _, n := range t.broker.Cell.Nodes() {
		others, seen := names[n.Name]
		names[n.Name] = n.Removed && (others || !seen)
	}
	return names
}

// shownTasks is job.Tasks without those that a live system job has had on such nodes. A page is short only at the end.
func (c *Config) shownTasks(rd storage.Reader, j *work.Job, from uint32, limit int) (shown []*work.Task) {
	for {
		wanted := limit - len(shown)
		tasks := job.Tasks(rd, j, from, wanted)
		for _, t := range tasks {
			from = t.Index + 1
			t.NodeGone = t.Node != 0 && !t.Active() && c.isRemoved(t.Node)
			if t.NodeGone && t.Sealed == nil && t.Exit < 0 && c.Former(dc.NodeID(t.Node)) {
				t.Sealed = &work.Sealed{} // it was lost before the backup, and reads as if the restore had ended it
			}
			if !t.NodeGone || j.Kind != work.Job_SYSTEM || j.Ended() {
				shown = append(shown, t)
			}
		}
		if len(tasks) < wanted || len(shown) == limit {
			return shown
		}
	}
}
