package job

import (
	"cmp"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// A step is one command being applied. It decodes jobs, pages and rooms once, and writes them at its end.
type step struct {
	storage.Tx
	state  *command.JobsState
	jobs   map[uint64]*openJob
	order  []*openJob // as they were opened
	rooms  map[uint64]*command.JobsRoom
	change work.Change
	result command.JobsResult

	keepsVersions bool // see command.JobsCommand
}

// An openJob is a job that a step works on.
type openJob struct {
	*work.Job
	s      *step
	shapes map[uint32]*work.Shape
	pages  map[uint32]*page
	news   []*work.Event
}

type page struct {
	tasks   [pageTasks]*work.Task
	touched [pageTasks]bool
}

func newStep(tx storage.Tx) *step {
	return &step{
		Tx: tx, state: cmp.Or(load[command.JobsState](tx, key(rowState)), &command.JobsState{}),
		jobs: map[uint64]*openJob{}, rooms: map[uint64]*command.JobsRoom{},
	}
}

// job opens a job; nil if there is none.
func (s *step) job(id uint64) *openJob {
	if j := s.jobs[id]; j != nil {
		return j
	}
	if record := ByID(s, id); record != nil {
		return s.open(record)
	}
	return nil
}

// byName is ByName with the changes of this step.
func (s *step) byName(name string) *work.Job {
	j := ByName(s, name)
	if open := s.jobs[j.GetId()]; open != nil {
		return open.Job
	}
	return j
}

func (s *step) open(record *work.Job) *openJob {
	if record.Placed == nil {
		record.Placed = map[uint32]uint32{}
	}
	j := &openJob{Job: record, s: s, shapes: map[uint32]*work.Shape{}, pages: map[uint32]*page{}}
	s.jobs[j.Id], s.order = j, append(s.order, j)
	return j
}

// room opens a node's room; that of a node which never registered is closed.
func (s *step) room(node uint64) *command.JobsRoom {
	if s.rooms[node] == nil {
		s.rooms[node] = cmp.Or(load[command.JobsRoom](s, key(rowRoom, node)), &command.JobsRoom{})
	}
	return s.rooms[node]
}

// shape is nil for a version that is not kept.
func (j *openJob) shape(version uint32) *work.Shape {
	if j.shapes[version] == nil {
		j.shapes[version] = load[work.Shape](j.s, key(rowShape, j.Id, uint64(version)))
	}
	return j.shapes[version]
}

func (j *openJob) page(index uint32) *page {
	number := index / pageTasks
	p := j.pages[number]
	if p != nil {
		return p
	}
	p = &page{}
	j.pages[number] = p
	if number*pageTasks < j.Top {
		for _, t := range load[work.Tasks](j.s, key(rowPage, j.Id, uint64(number))).GetTasks() {
			p.tasks[t.Index%pageTasks] = t
		}
	}
	return p
}

// task is nil if it was never placed. Who changes it calls put.
func (j *openJob) task(index uint32) *work.Task { return j.page(index).tasks[index%pageTasks] }

func (j *openJob) put(t *work.Task) {
	p := j.page(t.Index)
	p.tasks[t.Index%pageTasks], p.touched[t.Index%pageTasks] = t, true
	j.Top = max(j.Top, t.Index+1)
}

func (j *openJob) tell(what, detail string) {
	j.news = append(j.news, &work.Event{What: what, Task: -1, Detail: detail})
}

func (j *openJob) tellOf(t *work.Task, what, detail string) {
	if len(j.news) >= dc.MaxScanPage {
		j.writeEvents()
	}
	j.news = append(j.news, &work.Event{What: what, Task: int32(t.Index), Node: t.Node, Detail: detail})
}

func (s *step) write() {
	for _, j := range s.order {
		j.writeEvents()
		j.writeTasks()
		s.Set(key(rowJob, j.Id), codec.Encode(j.Job))
		s.change.Jobs = append(s.change.Jobs, j.Job)
	}
	for _, node := range slices.Sorted(maps.Keys(s.rooms)) {
		s.Set(key(rowRoom, node), codec.Encode(s.rooms[node]))
	}
	s.state.Revision++
	s.Set(key(rowState), codec.Encode(s.state))
	change := s.change
	change.Revision = s.state.Revision
	s.Emit(&change)
}

func (j *openJob) writeEvents() {
	if len(j.news) == 0 {
		return
	}
	j.Events++
	j.s.Set(key(rowEvents, j.Id, j.Events), codec.Encode(&work.Events{
		Number: j.Events, AtMs: j.s.Clock(), Events: j.news,
	}))
	if j.news = nil; j.Events > dc.MaxJobEvents {
		j.s.Delete(key(rowEvents, j.Id, j.Events-dc.MaxJobEvents))
	}
}

func (j *openJob) writeTasks() {
	changed, row := &work.Tasks{Job: j.Id}, &work.Tasks{}
	for _, number := range slices.Sorted(maps.Keys(j.pages)) {
		p, before := j.pages[number], len(changed.Tasks)
		row.Tasks = row.Tasks[:0]
		for i, t := range p.tasks {
			if t != nil {
				row.Tasks = append(row.Tasks, t)
			}
			if p.touched[i] {
				changed.Tasks = append(changed.Tasks, t)
			}
		}
		if len(changed.Tasks) > before {
			j.s.Set(key(rowPage, j.Id, uint64(number)), codec.Encode(row))
		}
	}
	if len(changed.Tasks) > 0 {
		j.s.change.Tasks = append(j.s.change.Tasks, changed)
	}
}
