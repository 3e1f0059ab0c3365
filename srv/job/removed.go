package job

import (
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// This file keeps out of answers the nodes that have been removed, or were those of the cluster before a restore. Their
// records stay, because tasks, events and local volumes name them.

// noteRemovedLocked takes removals from the cluster map, of which the jobs group gets no news.
func (t *term) noteRemovedLocked() {
	for _, n := range t.broker.Cell.Nodes() {
		n.Removed = !n.Live && t.cfg.isRemoved(n.Id)
	}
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
