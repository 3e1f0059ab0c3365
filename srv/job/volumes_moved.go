package job

import (
	"context"

	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// maxLocatedVolumes is of how many held volumes the present place is looked up for each new holder. Of more, only those
// are that watchSources has found moved.
const maxLocatedVolumes = 1024

// movedInto returns a held exclusive volume that lies below v now, or nil. Its record says where it was when it was
// taken.
func (t *term) movedInto(ctx context.Context, v *work.Volume) (*work.Volume, error) {
	if !v.Dir || t.cfg.Files.FirstBelow == nil {
		return nil, nil
	}
	var held []*work.Volume
	err := t.replica.Local(func(rd storage.Reader) error {
		add := func(other *work.Volume) {
			if other.Image == 0 && other.Fence != v.Fence && job.Held(rd, other) {
				held = append(held, other)
			}
		}
		for other := range job.Volumes(rd, 0) {
			if add(other); len(held) > maxLocatedVolumes {
				held = nil
				break
			}
		}
		if missing := t.missingSources.Load(); held == nil && missing != nil {
			for _, s := range *missing {
				add(s.Volume)
			}
		}
		return nil
	})
	if err != nil || len(held) == 0 {
		return nil, err
	}
	return t.cfg.Files.FirstBelow(ctx, v, held)
}
