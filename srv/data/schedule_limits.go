package data

import (
	"context"
	"errors"
	"fmt"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/machine/data"
)

const (
	// limitsEvery is how often the limits are checked again while schedules exceed one.
	limitsEvery = 10 * time.Second
	// limitsRest times what a check took is the least time until the next.
	limitsRest = 50
)

// warnOfLimits raises an alert while the group's schedules, with all other snapshots and schedules, must reach a limit.
// It looks when changed says that they have changed, and has no timer while they fit.
func (s *Service) warnOfLimits(ctx context.Context, r replica.Replica, changed <-chan struct{}) {
	var exceeded map[string]error
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again:
		}
		began := time.Now()
		found, err := s.exceededLimits(ctx, r)
		if err == nil {
			for _, names := range []map[string]error{exceeded, found} {
				for name := range names {
					unattended.SnapshotLimit.ReportOn(ctx, s.cfg.Log, unattended.Subject{Name: name, ID: uint64(r.Group())},
						"keep all that they are set to", found[name])
				}
			}
			exceeded = found
		}
		if again = nil; err != nil || len(exceeded) > 0 {
			again = time.After(limitsEvery)
		}
		retry.Sleep(ctx, min(limitsRest*time.Since(began), time.Minute))
	}
}

// exceededLimits returns an error for the cluster, and for each owner of a schedule in the group, whose snapshots will
// exceed their limit. It finds the schedules of other groups by their snapshots, since each takes its first at once.
func (s *Service) exceededLimits(ctx context.Context, r replica.Replica) (map[string]error, error) {
	var local []file.Ino
	if err := r.Local(func(rd storage.Reader) error { local = data.Scheduled(rd); return nil }); err != nil {
		return nil, err
	}
	if len(local) == 0 {
		return nil, nil
	}
	listing, cancel := context.WithTimeout(asSystem(ctx), dc.OpTimeout)
	defer cancel()
	all, err := s.snapshots().Snapshots(listing, 0)
	if err != nil {
		return nil, err
	}
	type count struct {
		manual, scheduled int
		local             bool
	}
	dirs := map[file.Ino]count{}
	for _, dir := range local {
		dirs[dir] = count{local: true}
	}
	for _, x := range all {
		c := dirs[x.Root]
		if x.Scheduled {
			c.scheduled++
		} else if !file.HiddenSnapshot(x.Name) { // those are temporary
			c.manual++
		}
		dirs[x.Root] = c
	}
	total, needed, owners := 0, map[uint32]int{}, map[uint32]bool{}
	for dir, c := range dirs {
		a, err := s.statAsSystem(ctx, dir)
		if errors.Is(err, dc.Stale) {
			continue
		} else if err != nil {
			return nil, err
		}
		if a.Settings.SnapshotEvery > 0 {
			c.scheduled = int(a.Settings.SnapshotKeep)
			owners[a.UID] = owners[a.UID] || c.local
		}
		needed[a.UID] += c.manual + c.scheduled
		total += c.manual + c.scheduled
	}
	const format = "with the other snapshots %s will need %d, and the limit is %d"
	exceeded := map[string]error{}
	if total > file.MaxSnapshots {
		exceeded["cluster"] = dc.Errorf(dc.NoSpace, "", "", format, "the cluster", total, file.MaxSnapshots)
	}
	for uid, local := range owners {
		if local && uid != 0 && needed[uid] > file.MaxUserSnapshots {
			err := dc.Errorf(dc.NoSpace, "", "", format, "the user's directories", needed[uid], file.MaxUserSnapshots)
			exceeded[fmt.Sprint("user:", uid)] = &unattended.Owned{Err: err, UID: uid, Path: "data"}
		}
	}
	return exceeded, nil
}

func (s *Service) statAsSystem(ctx context.Context, ino file.Ino) (file.Attr, error) {
	ctx, cancel := context.WithTimeout(asSystem(ctx), askTimeout)
	defer cancel()
	return s.snapshots().Stat(ctx, ino, 0)
}
