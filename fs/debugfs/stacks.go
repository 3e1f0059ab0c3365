package debugfs

import (
	"context"

	"missingos/srv/debug/stacks"
)

func (j *job) stacks(format func(stacks.Report) []byte) func(context.Context) ([]byte, error) {
	return func(ctx context.Context) ([]byte, error) {
		report, err := stacks.Read(ctx, j.Client, j.record.Id)
		if err != nil {
			return nil, err
		}
		return format(report), nil
	}
}
