package job

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// This file looks at the expected sources from time to time.

const (
	watchSourcesEvery = 10 * time.Second
	// watchSourcesPause is how many times its own duration a look is followed by a pause, at least.
	watchSourcesPause = 20
	// maxFailingLook is how much time one look spends on sources that it cannot read. Their order differs each time.
	maxFailingLook = time.Minute
)

// MissingSources calls report for each source that has left its place while it was held, if this node leads jobs.
func (s *Service) MissingSources(report func(source, advice string)) {
	t := s.term.Load()
	if t == nil {
		return
	}
	if missing := t.missingSources.Load(); missing != nil {
		for _, source := range *missing {
			report(sourcePath(source), adviceFor(source))
		}
	}
}

func (t *term) watchSources(ctx context.Context) {
	for adopted := false; ctx.Err() == nil; {
		began := time.Now()
		if t.cfg.expectsSources() {
			adopted = adopted || t.expectHeld(ctx) == nil
			t.reportWork(ctx, "check the sources of volumes", t.lookAtSources(ctx))
		}
		t.await(ctx, t.newDropped, min(max(watchSourcesEvery, watchSourcesPause*time.Since(began)), sweepVolumesEvery))
	}
}

// lookAtSources releases those whose holders have gone without a report, and notes the missing ones. One that it
// cannot read stays as it was, and gives the error.
func (t *term) lookAtSources(ctx context.Context) error {
	held := map[*command.JobsSource]bool{}
	_ = t.replica.Local(func(rd storage.Reader) error { // it fails when the term has ended
		for s := range job.Sources(rd) {
			held[s] = sourceHeld(rd, s, nil)
		}
		return nil
	})
	dropped := t.droppedOf(held)
	failure := t.releaseSources(ctx, dropped)
	for _, s := range dropped {
		delete(held, s)
	}
	isMissing := map[sighting]bool{}
	if before := t.missingSources.Load(); before != nil {
		for _, s := range *before {
			isMissing[sightingOf(s)] = true
		}
	}
	var missing, inPlace []*command.JobsSource
	var failing time.Duration
	for s, isHeld := range held {
		if failing < maxFailingLook && ctx.Err() == nil {
			began := time.Now()
			bounded, cancel := context.WithTimeout(ctx, releaseTimeout)
			found, err := t.cfg.Files.Find(bounded, string(s.Name))
			if cancel(); err != nil {
				failing += time.Since(began)
				failure = cmp.Or(failure, fmt.Errorf("%s: %w", sourcePath(s), err))
			} else {
				isMissing[sightingOf(s)] = found.lacks(s.Volume) || isHeld && s.Volume.Dir && !found.is(s.Volume)
			}
			if err == nil && !isHeld && !isMissing[sightingOf(s)] {
				inPlace = append(inPlace, s)
			}
		}
		if isMissing[sightingOf(s)] {
			missing = append(missing, s)
		}
	}
	t.missingSources.Store(&missing)
	return cmp.Or(t.releaseSources(ctx, t.dropAwaited(inPlace, nil)), failure)
}

// expectHeld records the sources of tasks that have run since before the cluster had the format of 0.15.
func (t *term) expectHeld(ctx context.Context) error {
	var added []*command.JobsSource
	err := t.replica.Local(func(rd storage.Reader) error {
		known := map[uint64]bool{}
		for s := range job.Sources(rd) {
			known[s.Volume.Ino] = true
		}
		add := func(v *work.Volume) {
			task := job.Attempt(rd, v.Job, v.Task, v.Fence)
			if task != nil && !known[v.Ino] && !stopsForGood(job.ByID(rd, v.Job), task) {
				known[v.Ino] = true
				added = append(added, expectation(strings.TrimPrefix(string(v.Path), jobspec.DataPath), v))
			}
		}
		for v := range job.Volumes(rd, 0) {
			add(v)
		}
		for disk := range job.Disks(rd, 0) {
			for _, h := range disk.Holders {
				v := asHeldBy(disk, h)
				v.Fence = h.Fence
				add(v)
			}
		}
		return nil
	})
	for some := range slices.Chunk(added, volumesPage) {
		if err == nil {
			err = t.proposeVolumes(ctx, &command.JobsVolumes{ExpectSources: some})
		}
	}
	return err
}
