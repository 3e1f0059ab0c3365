package metrics

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/metrics/history"
)

// JobCPU returns the processor time that each job has used on this node in the last period, up to the latest sample and
// as far back as the history reaches. It checks no permission.
func (s *Service) JobCPU(ctx context.Context, period time.Duration) (map[string]time.Duration, error) {
	select {
	case <-s.opened:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	now, set := s.env.Now(), history.NewSet(MaxSelectBytes)
	from := now.Add(-period)
	damaged, err := s.store.Select(ctx, history.Selection{
		Matchers: []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, model.MetricNameLabel, jobCPU.name)},
		Min:      from.Add(-jobLinger - s.cfg.Interval).UnixMilli(), Max: now.UnixMilli(), // with the value at the start
	}, set)
	if err != nil {
		return nil, err
	}
	used := map[string]time.Duration{}
	for _, series := range set.Series() {
		points, err := series.Points()
		if err != nil {
			return used, err
		}
		used[series.Labels.Get(jobLabel)] += time.Duration(increase(points, from) * float64(time.Second))
	}
	if len(damaged) > 0 {
		err = fmt.Errorf("the block %s of the history is damaged", damaged[0].Name())
	}
	return used, err
}

// increase sums what a counter has gained after a time. Unlike PromQL's function, it counts the first sample of a
// series, which has all the time of a short job.
func increase(points []history.Point, from time.Time) (sum float64) {
	before := 0.0
	for _, p := range points {
		if math.IsNaN(p.V) { // the series has ended
			p.V = 0
		}
		if p.V < before {
			before = 0
		}
		if p.T > from.UnixMilli() {
			sum += p.V - before
		}
		before = p.V
	}
	return sum
}
