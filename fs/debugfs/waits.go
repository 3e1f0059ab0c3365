package debugfs

import (
	"context"
	"encoding/json"
)

func (j *job) waits(ctx context.Context) ([]byte, error) {
	report, err := j.Waits.Report(ctx, j.record.Id)
	if err != nil {
		return nil, err
	}
	return report.Text(), nil
}

func (j *job) waitsJSON(ctx context.Context) ([]byte, error) {
	report, err := j.Waits.Report(ctx, j.record.Id)
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(report)
	return append(text, '\n'), err
}
