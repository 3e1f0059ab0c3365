package job

import (
	"cmp"
	"iter"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
)

// Revision is that of the last change.
func Revision(r storage.Reader) uint64 {
	return load[command.JobsState](r, key(rowState)).GetRevision()
}

// Settings reads quotas and how long ended jobs are kept.
func Settings(r storage.Reader) *work.Settings {
	return cmp.Or(load[work.Settings](r, key(rowSettings)), &work.Settings{KeepMs: dc.JobAge.Milliseconds()})
}

// ByID reads a job; nil if there is none.
func ByID(r storage.Reader, id uint64) *work.Job { return load[work.Job](r, key(rowJob, id)) }

// ByName reads the job that has a name now; nil if there is none.
func ByName(r storage.Reader, name string) *work.Job {
	if id, ok := r.Get(nameKey(rowName, name)); ok {
		return ByID(r, last(id))
	}
	return nil
}

// List gives up to limit jobs in name order after a name.
func List(r storage.Reader, after string, limit int) []*work.Job {
	span := under(key(rowName))
	span.Start = append(nameKey(rowName, after), 0)
	return named(r, span, limit)
}

// Runs gives the runs of a name that are kept, oldest first.
func Runs(r storage.Reader, name string) []*work.Job {
	return named(r, under(nameKey(rowRun, name)), -1)
}

func named(r storage.Reader, span storage.Span, limit int) (jobs []*work.Job) {
	for _, id := range r.Scan(span) {
		if jobs = append(jobs, ByID(r, last(id))); len(jobs) == limit {
			break
		}
	}
	return jobs
}

// Spec reads a version; nil if it is not kept.
func Spec(r storage.Reader, job uint64, version uint32) *work.Version {
	return load[work.Version](r, key(rowVersion, job, uint64(version)))
}

// Versions lists the versions that are kept.
func Versions(r storage.Reader, job uint64) (numbers []uint32) {
	for _, k := range keysUnder(r, key(rowShape, job)) {
		numbers = append(numbers, uint32(last(k)))
	}
	return numbers
}

// Tasks gives up to limit tasks from an index on, as people see them: those that the job desires, and others while they are on a node.
func Tasks(r storage.Reader, j *work.Job, from uint32, limit int) (tasks []*work.Task) {
	var stored []*work.Task
	for i := from; i < max(j.Count, j.Top) && len(tasks) < limit; i++ {
		if i < j.Top && (i == from || i%pageTasks == 0) {
			stored = load[work.Tasks](r, key(rowPage, j.Id, uint64(i/pageTasks))).GetTasks()
		}
		for len(stored) > 0 && stored[0].Index < i {
			stored = stored[1:]
		}
		switch known := len(stored) > 0 && stored[0].Index == i; {
		case known && (i < j.Count || j.Kind.PerNode() || stored[0].Active()):
			tasks = append(tasks, j.Shown(stored[0]))
		case i < j.Count && !j.Kind.PerNode():
			tasks = append(tasks, j.Shown(&work.Task{Index: i}))
		}
	}
	return tasks
}

// Events gives about limit events from a number on.
func Events(r storage.Reader, job, from uint64, limit int) (all []*work.Events) {
	span := under(key(rowEvents, job))
	span.Start = key(rowEvents, job, from)
	for _, v := range r.Scan(span) {
		e := decode[work.Events](v)
		if all, limit = append(all, e), limit-len(e.Events); limit <= 0 {
			break
		}
	}
	return all
}

// Node reads a node; nil if it never registered.
func Node(r storage.Reader, id uint64) *work.Node { return load[work.Node](r, key(rowNode, id)) }

// Expired lists up to limit jobs that are to be purged.
func Expired(r storage.Reader, nowMs int64, limit int) (ids []uint64) {
	before := uint64(max(1, nowMs-Settings(r).KeepMs))
	for k := range r.Scan(storage.Span{Start: key(rowEnded), End: key(rowEnded, before), KeysOnly: true}) {
		if ids = append(ids, last(k)); len(ids) == limit {
			break
		}
	}
	return ids
}

// Live gives what a scheduler must know, as changes from nothing: settings and nodes, then each job that has not
// ended, then the disks.
func Live(r storage.Reader) iter.Seq[*work.Change] {
	return func(yield func(*work.Change) bool) {
		first := &work.Change{Revision: Revision(r), Settings: Settings(r), Locals: localVolumes(r)}
		for _, v := range r.Scan(under(key(rowNode))) {
			first.Nodes = append(first.Nodes, decode[work.Node](v))
		}
		if !yield(first) {
			return
		}
		for _, k := range keysUnder(r, key(rowLive)) {
			j, tasks := ByID(r, last(k)), &work.Tasks{Job: last(k)}
			c := &work.Change{Revision: first.Revision, Jobs: []*work.Job{j}, Tasks: []*work.Tasks{tasks}}
			for _, number := range Versions(r, j.Id) {
				if j.Uses(number) {
					c.Versions = append(c.Versions, Spec(r, j.Id, number))
				}
			}
			for _, v := range r.Scan(under(key(rowPage, j.Id))) {
				tasks.Tasks = append(tasks.Tasks, decode[work.Tasks](v).Tasks...)
			}
			if !yield(c) {
				return
			}
		}
		for v := range Disks(r, 0) {
			if !yield(&work.Change{Revision: first.Revision, Disks: []*work.Volume{v}}) {
				return
			}
		}
	}
}
