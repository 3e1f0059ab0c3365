package job

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// The source of a disk or an exclusive volume is expected from when a task takes it, until it is seen in its place
// after that task's last attempt. One that is expected is never created (docs/design/volumes.md#missing-sources).

// releaseTimeout bounds how long that look delays the end of a task. watchSources does the rest.
const releaseTimeout = 3 * time.Second

// A FoundSource is what a path of /dc/data leads to. It is zero if that is nothing.
type FoundSource struct {
	Ino, Image uint64
	Empty      bool // a directory without entries, or with an image that has no file system yet
}

// lacks tells whether a task that started now would get nothing in the place of v.
func (f FoundSource) lacks(v *work.Volume) bool {
	return f.Ino == 0 || f.Empty && !f.is(v) || v.Image != 0 && f.Image == 0
}

func (f FoundSource) is(v *work.Volume) bool {
	return f.Ino == v.Ino && (v.Image == 0 || f.Image == v.Image)
}

func (c *Config) expectsSources() bool {
	return c.Files.Find != nil && c.Formats.Check(dc.Format015) == nil
}

func sourcePath(s *command.JobsSource) string { return jobspec.DataPath + string(s.Name) }

func expectation(name string, v *work.Volume) *command.JobsSource {
	return &command.JobsSource{Name: []byte(name), Volume: &work.Volume{
		Ino: v.Ino, Path: v.Path, Dir: v.Dir, Image: v.Image,
		Job: v.Job, Task: v.Task, Fence: v.Fence, JobName: v.JobName, Uid: v.Uid, Node: v.Node,
	}}
}

// sourceHeld tells whether a task holds a source, other than the attempts with some fencing tokens.
func sourceHeld(rd storage.Reader, s *command.JobsSource, except map[uint64]bool) bool {
	v := s.Volume
	if job.Held(rd, v) && !except[v.Fence] {
		return true
	}
	disk := job.Disk(rd, v.Ino)
	holds := func(h *work.DiskHolder) bool { return job.Holds(rd, h) && !except[h.Fence] }
	return string(disk.GetPath()) == string(v.Path) && slices.ContainsFunc(disk.GetHolders(), holds)
}

// anySource spares clusters without such volumes a wait for the cell's lock.
func (t *term) anySource() (found bool) {
	_ = t.replica.Local(func(rd storage.Reader) error { // it fails when the term has ended
		for range job.Sources(rd) {
			found = true
			break
		}
		return nil
	})
	return found
}

// expected gives the records of sources and of the directories above them, which would be created too.
func (t *term) expected(sources []work.Source) (all []*command.JobsSource, _ error) {
	err := t.replica.Local(func(rd storage.Reader) error {
		for _, source := range sources {
			if source.Snapshot { // it is never created
				continue
			}
			for name := source.Path; name != "" && name != "." && name != "/"; name = path.Dir(name) {
				if s := job.Source(rd, name); s != nil {
					all = append(all, s)
				}
			}
		}
		return nil
	})
	return all, err
}

// awaitSources returns dc.Again, after a short wait, if an expected source of an attempt is missing.
func (t *term) awaitSources(ctx context.Context, q *volumeRequest) error {
	all, err := t.expected(q.sources)
	for _, s := range all {
		if found, err := t.cfg.Files.Find(ctx, string(s.Name)); err != nil {
			return err
		} else if !found.lacks(s.Volume) {
			continue
		}
		why := fmt.Sprintf("waits for %s, which was removed or moved while a task held it or was to run again: %s",
			sourcePath(s), adviceFor(s))
		t.noteWait(q, why)
		t.await(ctx, nil, holdFor/2)
		return dc.Errorf(dc.Again, "job.volumes", "", "the task %s", why)
	}
	return err
}

func adviceFor(s *command.JobsSource) string {
	return "move it back, or restore it from the trash, a snapshot or a backup; to start empty, its owner runs " +
		"`dcctl volume rm " + sourcePath(s) + "`"
}

// An endingAttempt has ended, or its job has been told to stop.
type endingAttempt struct {
	*volumeRequest
	succeeded bool // as a batch task with volumes of its own, which may have moved its results away
	last      bool // its task is known not to run again
}

// releaseReported comes before the ends of attempts are committed, and so before a user can see that a volume is free.
// It returns the sources that are in their places, but whose tasks may run again, which only the commit decides.
func (t *term) releaseReported(ctx context.Context, outcomes []*work.Outcome) (undecided []*command.JobsSource) {
	var ending []endingAttempt
	if !t.anySource() {
		return nil
	}
	var others []string // of the tasks that max-failures may keep from running again
	failures := map[uint64]int{}
	t.lock()
	for _, o := range outcomes {
		if o.What != work.Outcome_RUNNING {
			ending = t.appendEndingLocked(ending, o)
		}
		if o.What != work.Outcome_RUNNING && o.What != work.Outcome_SUCCEEDED {
			failures[o.Job]++
		}
	}
	for id, more := range failures {
		if j := t.broker.Cell.Job(id); j != nil && givesUp(j, more) {
			others = append(others, t.sourceNamesLocked(j)...)
		}
	}
	t.mu.Unlock()
	return t.releaseEnding(ctx, ending, others)
}

// sourceNamesLocked returns the names under which the sources of a job's tasks are recorded.
func (t *term) sourceNamesLocked(j *scheduler.Job) (names []string) {
	for version, u := range t.sourceUsersLocked(j) {
		for _, path := range u.paths(version) {
			names = append(names, strings.TrimPrefix(path, jobspec.DataPath))
		}
	}
	return names
}

// prepareRelease comes before a command that may end a job's use of sources. Call the result when that has succeeded:
// whoever has given it may remove them without waiting.
func (t *term) prepareRelease(id uint64) (release func(context.Context)) {
	if id == 0 || !t.anySource() {
		return func(context.Context) {}
	}
	var names []string
	t.lock()
	if j := t.broker.Cell.Job(id); j != nil {
		names = t.sourceNamesLocked(j)
	}
	t.mu.Unlock()
	return func(ctx context.Context) {
		free, held := t.recordsOf(id, names)
		t.releaseEnding(ctx, t.stoppedAttempts(id), free)
		t.lookAtReplaced(ctx, held)
	}
}

// recordsOf returns the records that a job holds, and the names of the others that it has had. names are its sources,
// which other jobs may have had since, also by other paths.
func (t *term) recordsOf(id uint64, names []string) (free []string, held []*command.JobsSource) {
	_ = t.replica.Local(func(rd storage.Reader) error { // it fails when the term has ended
		inos := map[uint64]bool{}
		for _, name := range names {
			if s := job.Source(rd, name); s != nil {
				inos[s.Volume.Ino] = true
			}
		}
		for s := range job.Sources(rd) {
			switch v := s.Volume; {
			case v.Job != id && !inos[v.Ino]:
			case !job.Held(rd, v):
				free = append(free, string(s.Name))
			case v.Job == id:
				held = append(held, s)
			}
		}
		return nil
	})
	return free, held
}

// stoppedAttempts returns the attempts of a job that have been told to stop for good.
func (t *term) stoppedAttempts(id uint64) (ending []endingAttempt) {
	t.lock()
	defer t.mu.Unlock()
	if j := t.broker.Cell.Job(id); j != nil {
		for _, task := range j.Tasks {
			if task.Active() && stopsForGood(j.Job, task) {
				stop := &work.Outcome{Job: id, Task: task.Index, Fence: task.Fence, Node: task.Node}
				ending = t.appendEndingLocked(ending, stop)
			}
		}
	}
	return ending
}

// liveJob returns the id of the live job with a name, or 0.
func (t *term) liveJob(name string) (id uint64) {
	_ = t.replica.Local(func(rd storage.Reader) error { // it fails when the term has ended
		if j := job.ByName(rd, name); j != nil && !j.Ended() {
			id = j.Id
		}
		return nil
	})
	return id
}

func stopsForGood(j *work.Job, task *work.Task) bool {
	return j.GetPhase() == work.Job_STOPPING || task.Cause == work.Task_SURPLUS ||
		task.Cause == work.Task_CANCELLED && !j.GetKind().Endless() // that of a service starts again
}

func (t *term) appendEndingLocked(all []endingAttempt, o *work.Outcome) []endingAttempt {
	j := t.broker.Cell.Job(o.Job)
	if j == nil || int(o.Task) >= len(j.Tasks) || !j.Tasks[o.Task].Active() ||
		len(j.Versions[j.Tasks[o.Task].Version].Volumes) == 0 {
		return all
	}
	q, err := t.volumeRequestLocked(o.Node, &dcpb.JobsOpenVolumesRequest{Job: o.Job, Task: o.Task, Fence: o.Fence})
	if err != nil {
		return all
	}
	common := func(v jobspec.Volume) bool { return v.Exclusive && !strings.Contains(v.Source, "DC_INDEX") }
	alone := len(j.Tasks) == 1 || !slices.ContainsFunc(j.Versions[j.Tasks[o.Task].Version].Volumes, common)
	done := o.What == work.Outcome_SUCCEEDED && !j.Kind.Endless()
	return append(all, endingAttempt{q, alone && done, done || stopsForGood(j.Job, j.Tasks[o.Task])})
}

// releaseEnding releases the sources of some attempts and those with some names, if they are free and in their places.
// It returns those that it has left only because a task may run again.
func (t *term) releaseEnding(
	ctx context.Context, attempts []endingAttempt, names []string,
) (awaited []*command.JobsSource) {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	ending, succeeded, last := map[uint64]bool{}, map[uint64]bool{}, map[uint64]bool{}
	for _, a := range attempts {
		fence := a.holder.Fence
		ending[fence], succeeded[fence], last[fence] = true, a.succeeded, a.last
		for _, source := range a.sources {
			names = append(names, source.Path)
		}
	}
	if len(names) == 0 {
		return nil
	}
	free := map[string]*command.JobsSource{}
	_ = t.replica.Local(func(rd storage.Reader) error { // it fails when the term has ended
		for _, name := range names {
			if s := job.Source(rd, name); s != nil && !sourceHeld(rd, s, ending) {
				free[name] = s
			}
		}
		return nil
	})
	var inPlace []*command.JobsSource
	for name, s := range free {
		if s.Volume.Image == 0 && succeeded[s.Volume.Fence] {
			inPlace = append(inPlace, s)
		} else if found, err := t.cfg.Files.Find(ctx, name); err == nil && !found.lacks(s.Volume) {
			inPlace = append(inPlace, s)
		}
	}
	released := t.dropAwaited(inPlace, last)
	_ = t.releaseSources(ctx, released) // or watchSources does
	return slices.DeleteFunc(inPlace, func(s *command.JobsSource) bool { return slices.Contains(released, s) })
}

func (t *term) releaseSources(ctx context.Context, sources []*command.JobsSource) error {
	for some := range slices.Chunk(sources, volumesPage) {
		if err := t.proposeVolumes(ctx, &command.JobsVolumes{ReleaseSources: some}); err != nil {
			return err
		}
	}
	return nil
}

// removableSources is the part of RemoveVolume for expected sources.
func (c *Config) removableSources(
	rd storage.Reader, p dc.Principal, name string,
) (found []*command.JobsSource, _ error) {
	for s := range job.Sources(rd) {
		v := s.Volume
		if sourcePath(s) != name && string(v.Path) != name || c.admitVolume(p, dc.VerbRead, v) != nil {
			continue
		}
		if err := c.admitVolume(p, dc.VerbWrite, v); err != nil {
			return nil, err
		}
		if found = append(found, s); sourceHeld(rd, s, nil) {
			return nil, dc.Errorf(dc.Busy, "volume.rm", name, "a task on %s holds it; stop that job first", v.Node)
		}
	}
	return found, nil
}

// listNeeded is listHeld for the disk in one directory, unless all its holders have been told to stop.
func (s *Service) listNeeded(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsVolumes, error) {
	list := &dcpb.JobsVolumes{}
	return list, s.view(ctx, q, func(rd storage.Reader, p dc.Principal) error {
		disk := job.Disk(rd, q.From)
		for _, h := range disk.GetHolders() {
			if task := job.Attempt(rd, h.Job, h.Task, h.Fence); task == nil || stopsForGood(job.ByID(rd, h.Job), task) {
				continue
			}
			v := asHeldBy(disk, h)
			if s.cfg.admitVolume(p, dc.VerbRead, v) != nil {
				v = &work.Volume{Ino: v.Ino, Image: v.Image}
			}
			list.Volumes = []*work.Volume{v}
			break
		}
		return nil
	})
}
