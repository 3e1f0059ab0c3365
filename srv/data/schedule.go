package data

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/machine/data"
)

const (
	// scheduledName is the name of a scheduled snapshot, as a layout of its time in UTC.
	scheduledName = "auto-20060102T150405Z"
	// scheduleRetry is how soon a failed turn is repeated, and how often temporary snapshots are looked at.
	scheduleRetry = 5 * time.Second
)

// A schedule is that of one directory. Its turns are at the multiples of its interval.
type schedule struct {
	dir   file.Ino
	every time.Duration
	keep  int
}

// A turn says when a schedule is looked at next. A new leader knows none, and goes by the snapshots that exist.
type turn struct {
	due    time.Time
	failed bool // the last one did
}

// hearSchedules wakes [Service.tendSchedules] and [Service.tendTemporary] if they have something new to look at.
func (t *term) hearSchedules(events []any) {
	for _, e := range events {
		switch e.(type) {
		case data.Rescheduled, data.Arrived:
			chans.Wake(t.rescheduled)
		case data.CatalogChanged:
			chans.Wake(t.cataloged)
		}
	}
}

// tendSchedules takes and drops the scheduled snapshots of the group's directories. It has no timer while there are
// no schedules.
func (s *Service) tendSchedules(ctx context.Context, r replica.Replica, t *term) {
	changed := make(chan struct{}, 1)
	var warning sync.WaitGroup
	defer warning.Wait()
	warning.Go(func() { s.warnOfLimits(ctx, r, changed) })
	var turns map[schedule]turn
	for ctx.Err() == nil {
		var due []time.Time
		next, err := s.takeTurns(ctx, r, turns)
		s.report(ctx, r, "read the schedules of snapshots", err)
		if err == nil {
			if !maps.EqualFunc(turns, next, func(turn, turn) bool { return true }) {
				s.endFailures(ctx, turns, next)
				chans.Wake(changed)
			}
			turns = next
		}
		for _, next := range turns {
			due = append(due, next.due)
		}
		if err != nil {
			due = []time.Time{time.Now().Add(scheduleRetry)}
		}
		var timer <-chan time.Time
		if len(due) > 0 {
			timer = time.After(time.Until(slices.MinFunc(due, time.Time.Compare)))
		}
		select {
		case <-ctx.Done():
		case <-timer:
		case <-t.rescheduled:
		}
	}
}

// endFailures ends the alerts of the directories that no longer have a schedule in this group.
func (s *Service) endFailures(ctx context.Context, was, is map[schedule]turn) {
	scheduled := map[file.Ino]bool{}
	for plan := range is {
		scheduled[plan.dir] = true
	}
	for plan := range was {
		if !scheduled[plan.dir] {
			s.reportTurn(ctx, plan.dir, nil)
		}
	}
}

// takeTurns serves the schedules that are due. A snapshot holds up writers, so it pauses for as long as each took.
func (s *Service) takeTurns(ctx context.Context, r replica.Replica, was map[schedule]turn) (map[schedule]turn, error) {
	var dirs []file.Ino
	if err := r.Local(func(rd storage.Reader) error { dirs = data.Scheduled(rd); return nil }); err != nil {
		return nil, err
	}
	turns := map[schedule]turn{}
	for _, dir := range dirs {
		plan, err := scheduleOf(r.Local, dir)
		if err != nil {
			return nil, err
		}
		if plan.every == 0 {
			continue
		}
		began, next := time.Now(), was[plan]
		if wait := next.due.Sub(began); wait <= 0 || wait > plan.every { // or the clock has been set back
			unsynced := s.snapshots().SyncDisks(asSystem(ctx), dir)
			if unsynced != nil && ctx.Err() == nil {
				s.cfg.Log.Warn("a scheduled snapshot may lack the last writes to a disk", "inode", dir, "err", unsynced)
			}
			err := s.takeTurn(ctx, r, plan, began)
			s.reportTurn(ctx, dir, cmp.Or(err, dc.Wrap(unsynced, "sync the disks", "")))
			if err != nil && !next.failed && ctx.Err() == nil {
				s.cfg.Log.Warn("a scheduled snapshot failed and will be tried again", "inode", dir, "err", err)
			}
			if next = (turn{began.Truncate(plan.every).Add(plan.every), err != nil}); next.failed {
				next.due = time.Now().Add(min(plan.every, scheduleRetry))
			}
			if !retry.Sleep(ctx, min(time.Since(began), time.Second)) {
				return nil, ctx.Err()
			}
		}
		turns[plan] = next
	}
	return turns, nil
}

// scheduleOf reads a directory's schedule in a view. It is zero if there is none.
func scheduleOf(view func(func(storage.Reader) error) error, dir file.Ino) (plan schedule, err error) {
	err = view(func(rd storage.Reader) error {
		if in, _ := data.Inode(rd, dir); in.GetNlink() > 0 && data.LoadShare(rd).Owns(dir) {
			settings := data.SettingsOf(in)
			plan = schedule{dir, settings.SnapshotEvery, int(settings.SnapshotKeep)}
		}
		return nil
	})
	return plan, err
}

// takeTurn takes a snapshot unless the present interval has one, and then drops the oldest scheduled ones.
func (s *Service) takeTurn(ctx context.Context, r replica.Replica, plan schedule, now time.Time) error {
	ctx, cancel := context.WithTimeout(asSystem(ctx), dc.OpTimeout)
	defer cancel()
	// A deposed leader must not act on a schedule that has been changed since.
	ifCurrent := func(act func() error) error {
		current, err := scheduleOf(func(fn func(storage.Reader) error) error { return r.View(ctx, fn) }, plan.dir)
		if err != nil || current != plan {
			return err
		}
		return act()
	}
	all, err := s.snapshots().Snapshots(ctx, plan.dir)
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(x file.Snapshot) bool { return !x.Scheduled })
	slices.SortFunc(all, func(a, b file.Snapshot) int { return cmp.Compare(a.ID, b.ID) })
	if len(all) == 0 || !plan.covers(all[len(all)-1], now) {
		err = ifCurrent(func() error {
			wanted := file.Snapshot{Root: plan.dir, Name: now.UTC().Format(scheduledName), Scheduled: true}
			taken, err := s.snapshots().TakeSnapshot(ctx, wanted)
			if err == nil {
				all = append(all, taken)
			}
			return err
		})
	}
	keep := plan.keep
	if errors.Is(err, dc.NoSpace) { // the oldest makes room for the next attempt
		keep = max(keep-1, 1)
	}
	for _, old := range all[:max(len(all)-keep, 0)] {
		failure := ifCurrent(func() error { return s.snapshots().DropSnapshot(ctx, plan.dir, old.Name) })
		// One that a job reads stays until a later turn.
		if failure != nil && !errors.Is(failure, dc.NotFound) && !errors.Is(failure, dc.Busy) {
			return failure
		}
	}
	return err
}

// covers tells whether a scheduled snapshot is of the same interval as now. It goes by the name, since the time in the
// record is from another leader's clock.
func (plan schedule) covers(x file.Snapshot, now time.Time) bool {
	at, err := time.Parse(scheduledName, x.Name)
	return err == nil && !at.Before(now.Truncate(plan.every).Truncate(time.Second)) && at.Before(now.Add(plan.every))
}
