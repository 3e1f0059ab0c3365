package page

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/units"
	"missingos/srv/metrics"
	"missingos/srv/proc"
)

const (
	// plotSeries is how many lines a plot has. Those with the highest values are chosen.
	plotSeries = 10
	// plotSteps is into how many steps a plot divides its time, unless they would be shorter than minStep.
	plotSteps = 240
	minStep   = 10 * time.Second // the distance between two samples
	maxRange  = 366 * 24 * time.Hour
)

type line struct {
	Name   string            `json:"name"`
	Labels map[string]string `json:"labels"`
	Values []*float64        `json:"values"` // one for each time; null where there is none, or it is not finite
}

type plot struct {
	Times    []int64  `json:"times"` // in seconds
	Lines    []line   `json:"lines"`
	Total    int      `json:"total"`
	Warnings []string `json:"warnings"`
	Missing  missing  `json:"missing"`
}

// plot evaluates expr from the duration since ago until now.
func (p *page) plot(ctx context.Context, q url.Values) (plot, error) {
	since, err := units.ParseDuration(q.Get("since"))
	if err != nil || since < time.Minute || since > maxRange {
		return plot{}, dc.Errorf(dc.Invalid, "", "", "since=%.40q: expected a duration from 1m to %dh",
			q.Get("since"), maxRange/time.Hour)
	}
	// The times are multiples of the step, so that a line keeps its shape from one refresh to the next.
	step := max(minStep, (since / plotSteps).Truncate(time.Second))
	end := p.Now().Truncate(step)
	start := end.Add(-since.Truncate(step))
	r, err := p.Metrics.Query(ctx, metrics.Query{Expr: q.Get("expr"), Start: start, End: end, Step: step})
	if err != nil {
		return plot{}, err
	}
	out := plot{
		Lines: []line{}, Total: len(r.Series), Warnings: first(r.Warnings, maxNames), Missing: missingOf(r.Missing),
	}
	for t := start; !t.After(end); t = t.Add(step) {
		out.Times = append(out.Times, t.Unix())
	}
	for _, s := range highest(r.Series) {
		l := line{Name: seriesName(s.Labels), Labels: s.Labels, Values: make([]*float64, len(out.Times))}
		for _, point := range s.Points {
			i := (point.Millis - start.UnixMilli()) / step.Milliseconds()
			if i >= 0 && i < int64(len(l.Values)) && finite(point.Value) {
				l.Values[i] = &point.Value
			}
		}
		out.Lines = append(out.Lines, l)
	}
	slices.SortFunc(out.Lines, func(a, b line) int { return proc.CompareNames(a.Name, b.Name) })
	return out, nil
}

func finite(v float64) bool { return !math.IsNaN(v) && !math.IsInf(v, 0) }

// highest returns the plotSeries series with the highest peaks.
func highest(all []metrics.Series) []metrics.Series {
	type ranked struct {
		metrics.Series
		peak float64
	}
	list := make([]ranked, len(all))
	for i, s := range all {
		list[i] = ranked{s, math.Inf(-1)}
		for _, point := range s.Points {
			if finite(point.Value) {
				list[i].peak = max(list[i].peak, point.Value)
			}
		}
	}
	slices.SortStableFunc(list, func(a, b ranked) int { return cmp.Compare(b.peak, a.peak) })
	var best []metrics.Series
	for _, r := range first(list, plotSeries) {
		best = append(best, r.Series)
	}
	return best
}

// seriesName writes labels as Prometheus does.
func seriesName(labels map[string]string) string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		if name != "__name__" {
			pairs = append(pairs, fmt.Sprintf("%s=%q", name, labels[name]))
		}
	}
	return labels["__name__"] + "{" + strings.Join(pairs, ", ") + "}"
}
