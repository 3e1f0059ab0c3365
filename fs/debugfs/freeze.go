package debugfs

import (
	"context"

	"missingos/srv/debug"
)

func (j *job) freeze(ctx context.Context, _ []string) error {
	return j.Client.Freeze(ctx, j.record.Id, debug.DefaultFreeze, "")
}

func (j *job) thaw(ctx context.Context, _ []string) error { return j.Client.Thaw(ctx, j.record.Id) }
