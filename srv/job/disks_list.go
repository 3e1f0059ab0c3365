package job

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// This file lists and removes the records of disks.

const parallelStats = 16

// showDisk describes a disk with its oldest holder that p may see, or else the last one; nil if p may see none.
func (c *Config) showDisk(rd storage.Reader, p dc.Principal, v *work.Volume) (shown *work.Volume) {
	for _, h := range v.Holders {
		candidate := asHeldBy(v, h)
		if c.admitVolume(p, dc.VerbRead, candidate) != nil {
			continue
		}
		shown = candidate
		if job.Holds(rd, h) {
			break
		}
	}
	if shown != nil {
		shown.Held = job.DiskHeld(rd, v)
	}
	return shown
}

// listDisks returns a page of the disks that the caller may see, but for free ones whose images were deleted.
func (s *Service) listDisks(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsVolumes, error) {
	for from := q.From; ; {
		var page []*work.Volume
		err := s.view(ctx, q, func(rd storage.Reader, p dc.Principal) error {
			for v := range job.Disks(rd, from) {
				if shown := s.cfg.showDisk(rd, p, v); shown != nil {
					page = append(page, shown)
				}
				if len(page) == volumesPage {
					break
				}
			}
			return nil
		})
		if err != nil || len(page) == 0 {
			return &dcpb.JobsVolumes{}, err
		}
		from = page[len(page)-1].Ino + 1
		if kept, _ := s.cfg.measureDisks(ctx, page); len(kept) > 0 {
			return &dcpb.JobsVolumes{Volumes: kept}, nil
		}
	}
}

// measureDisks fills in the sizes, or -1 where /dc/data does not answer soon. gone are free and have no image.
func (c *Config) measureDisks(ctx context.Context, disks []*work.Volume) (kept, gone []*work.Volume) {
	ctx, cancel := context.WithTimeout(ctx, holdFor)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(parallelStats)
	deleted := make([]bool, len(disks))
	for i, v := range disks {
		g.Go(func() error {
			a, err := c.Files.StatImage(ctx, file.Ino(v.Image))
			v.DiskBytes, v.UsedBytes, v.Untrusted = a.Size, a.Allocated, a.Disk.Untrusted
			if err != nil {
				v.DiskBytes, v.UsedBytes = -1, -1
			}
			deleted[i] = errors.Is(err, dc.Stale) || errors.Is(err, dc.NotFound) || err == nil && a.Nlink == 0
			return nil
		})
	}
	_ = g.Wait() // none fails
	for i, v := range disks {
		if deleted[i] && !v.Held {
			gone = append(gone, v)
		} else {
			kept = append(kept, v)
		}
	}
	return kept, gone
}

// heldDisks is the part of listHeld for disks.
func (c *Config) heldDisks(rd storage.Reader, p dc.Principal, from uint64) (page []*work.Volume) {
	for v := range job.Disks(rd, from) {
		v.Holders = slices.DeleteFunc(v.Holders, func(h *work.DiskHolder) bool { return !job.Holds(rd, h) })
		if shown := c.showDisk(rd, p, v); shown != nil {
			page = append(page, shown)
		} else if len(v.Holders) > 0 {
			page = append(page, &work.Volume{Ino: v.Ino, Image: v.Image, Held: true})
		}
		if len(page) == volumesPage {
			break
		}
	}
	return page
}

// removableDisks returns the disks with a path that p sees, or why p cannot remove them.
func (c *Config) removableDisks(rd storage.Reader, p dc.Principal, path string) (found []*work.Volume, _ error) {
	for v := range job.Disks(rd, 0) {
		if string(v.Path) != path {
			continue
		}
		shown := c.showDisk(rd, p, v)
		if shown == nil {
			continue
		}
		if err := c.admitVolume(p, dc.VerbWrite, shown); err != nil {
			return nil, err
		}
		if shown.Held {
			return nil, dc.Errorf(dc.Busy, "volume.rm", path, "a task on %s holds it; stop that job first", v.Node)
		}
		found = append(found, shown)
	}
	return found, nil
}

func (t *term) forgetDisks(ctx context.Context, disks []*work.Volume) error {
	for some := range slices.Chunk(disks, dc.MaxScanPage) {
		c := &command.JobsVolumes{}
		for _, v := range some {
			c.ForgetDisks = append(c.ForgetDisks, &work.Volume{Ino: v.Ino, Image: v.Image})
		}
		if err := t.proposeVolumes(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// sweepDisks removes the records of free disks whose images were deleted.
func (t *term) sweepDisks(ctx context.Context) error {
	var free, deleted []*work.Volume
	err := t.replica.View(ctx, func(rd storage.Reader) error {
		for v := range job.Disks(rd, 0) {
			if !job.DiskHeld(rd, v) {
				free = append(free, v)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for some := range slices.Chunk(free, volumesPage) {
		_, gone := t.cfg.measureDisks(ctx, some)
		deleted = append(deleted, gone...)
	}
	return t.forgetDisks(ctx, deleted)
}
