package when

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

const (
	pollEvery    = 100 * time.Millisecond
	retryPause   = time.Second
	rearmTimeout = 2 * time.Second // a path that cannot be read must not prevent a thaw
)

func isChange(b *work.Breakpoint) bool { return strings.HasPrefix(b.Line, string(kindChange)) }

// Note implements [job.Breakpoints].
func (l *Leader) Note(j *work.Job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.noted[j.Id] = j
	chans.Wake(l.woken)
}

func (l *Leader) takeNoted() (noted map[uint64]*work.Job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	noted, l.noted = l.noted, map[uint64]*work.Job{}
	return noted
}

// Lead polls the paths of the `change` breakpoints of all jobs that are not frozen, until ctx ends.
func (l *Leader) Lead(ctx context.Context) {
	type polling struct {
		revision uint64
		stop     context.CancelFunc
	}
	byJob := map[uint64]polling{}
	var pollers sync.WaitGroup
	defer pollers.Wait()
	defer l.takeNoted()
	for {
		select {
		case <-l.woken:
		case <-ctx.Done():
			return
		}
		for id, j := range l.takeNoted() {
			if old, ok := byJob[id]; ok && old.revision == j.Breakpoints.Revision && !j.Paused {
				continue
			} else if ok {
				old.stop()
				delete(byJob, id)
			}
			if j.Paused || len(j.Breakpoints.List) == 0 {
				continue
			}
			ctx, stop := context.WithCancel(l.asDaemon(ctx))
			byJob[id] = polling{j.Breakpoints.Revision, stop}
			for _, stored := range j.Breakpoints.List {
				if isChange(stored) {
					pollers.Go(func() { l.poll(ctx, j, stored) })
				}
			}
		}
	}
}

func (l *Leader) poll(ctx context.Context, j *work.Job, stored *work.Breakpoint) {
	for retry.Sleep(ctx, pollEvery) {
		version, err := l.check(ctx, l.env.Access().Quiet(), j, stored)
		grown := dc.KindOf(err) == dc.TooLarge && stored.Version != ""
		switch {
		case err != nil && !grown:
			retry.Sleep(ctx, retryPause)
		case stored.Version == "":
			l.rearm(ctx, j)
		case version == stored.Version:
		case retry.Sleep(ctx, pollEvery): // if a task has made the change, its node's report names it
			if l.freeze(ctx, j, stored, "the path has changed") == nil {
				return
			}
		}
	}
}

// BeforeThaw implements [job.Breakpoints]. Changes that were made before a thaw do not freeze the job again.
func (l *Leader) BeforeThaw(ctx context.Context, id uint64) {
	j, err := l.jobs.Job(l.asDaemon(ctx), id)
	if err == nil && j.Paused && slices.ContainsFunc(j.Breakpoints.GetList(), isChange) {
		l.rearm(ctx, j)
	}
}

// rearm stores the present versions of the paths: all if the job is frozen, or else those that are not known.
func (l *Leader) rearm(ctx context.Context, j *work.Job) {
	reading, cancel := context.WithTimeout(ctx, rearmTimeout)
	defer cancel()
	list := proto.CloneOf(j.Breakpoints).List
	for _, stored := range list {
		if j.Paused || stored.Version == "" {
			stored.Version, _ = l.check(reading, l.env.Access().Quiet(), j, stored)
		}
	}
	_ = l.replace(ctx, j, list) // at worst an old version causes one more hit
}
