package job

import (
	"context"
	"maps"
	"slices"

	"missingos/scheduler"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// This file releases a source that an update or a rollback has dropped, even if it has been deleted since the leader
// found it in its place (docs/design/volumes.md#missing-sources).

// A sighting is a record whose source was in its place, and which has stayed for a task.
type sighting struct {
	name  string
	fence uint64
}

func sightingOf(s *command.JobsSource) sighting { return sighting{string(s.Name), s.Volume.Fence} }

// jobSightings are the latest sightings for the tasks of one job.
type jobSightings struct {
	effective, stable uint32 // the job's versions when the sources were last compared with them
	byPath            map[string]userSighting
}

type userSighting struct {
	sighting
	user sourceUser
}

func (t *term) noteInPlaceLocked(s *command.JobsSource, u sourceUser) {
	j := u.job
	if !u.mayHave(sourcePath(s)) { // it has the disk by another path
		return
	}
	if t.sightings[j.Id] == nil {
		t.sightings[j.Id] = &jobSightings{j.Effective, j.Stable, map[string]userSighting{}}
	}
	t.sightings[j.Id].byPath[sourcePath(s)] = userSighting{sightingOf(s), u}
}

func (u sourceUser) mayHave(path string) bool {
	return slices.ContainsFunc(startingVersions(u.job), func(v *scheduler.Version) bool { return u.has(v, path) })
}

// noteDroppedLocked takes in a change of a job, and has watchSources release what its versions have ceased to have.
func (t *term) noteDroppedLocked(j *work.Job) {
	seen := t.sightings[j.Id]
	if j.Ended() {
		delete(t.sightings, j.Id)
		return
	} else if seen == nil || seen.effective == j.Effective && seen.stable == j.Stable {
		return
	}
	seen.effective, seen.stable = j.Effective, j.Stable
	for path, s := range seen.byPath {
		if !s.user.mayHave(path) {
			delete(seen.byPath, path)
			t.dropped[s.sighting] = true
			chans.Wake(t.newDropped)
		}
	}
}

// lookAtReplaced notes the sources that outdated tasks of a job still hold, and that their successors do not have.
func (t *term) lookAtReplaced(ctx context.Context, held []*command.JobsSource) {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	for _, s := range held {
		t.lock()
		_, replaced := t.replacedHolderLocked(s)
		t.mu.Unlock()
		if !replaced {
			continue
		}
		if found, err := t.cfg.Files.Find(ctx, string(s.Name)); err != nil || !found.is(s.Volume) {
			continue
		}
		t.lock()
		if u, replaced := t.replacedHolderLocked(s); replaced && u.mayHave(sourcePath(s)) {
			t.noteInPlaceLocked(s, u)
		} else if replaced {
			t.dropped[sightingOf(s)] = true
		}
		t.mu.Unlock()
	}
}

// replacedHolderLocked tells whether the last holder of a source is to run next in a version without it.
func (t *term) replacedHolderLocked(s *command.JobsSource) (_ sourceUser, replaced bool) {
	j := t.broker.Cell.Job(s.Volume.Job)
	if j == nil || int(s.Volume.Task) >= len(j.Tasks) {
		return sourceUser{}, false
	}
	u, task := sourceUser{j, s.Volume.Task, s.Volume.Node}, j.Tasks[s.Volume.Task]
	return u, task.GetVersion() != j.Effective && !u.has(j.Versions[j.Effective], sourcePath(s))
}

// droppedOf returns the dropped sources that no task holds or needs. held has all records.
func (t *term) droppedOf(held map[*command.JobsSource]bool) (free []*command.JobsSource) {
	t.lock()
	defer t.mu.Unlock()
	if len(t.dropped) == 0 {
		return nil
	}
	recorded := map[sighting]bool{}
	for s, isHeld := range held {
		if recorded[sightingOf(s)] = true; t.dropped[sightingOf(s)] && !isHeld {
			free = append(free, s)
		}
	}
	maps.DeleteFunc(t.dropped, func(s sighting, _ bool) bool { return !recorded[s] })
	users := t.usersLocked(free, nil)
	return slices.DeleteFunc(free, func(s *command.JobsSource) bool {
		if len(users[s]) > 0 {
			delete(t.dropped, sightingOf(s))
		}
		return len(users[s]) > 0
	})
}
