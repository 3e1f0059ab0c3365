package metrics

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/util/annotations"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/metrics/history"
	"missingos/srv/tree"
)

// A selector fetches the samples of one query from the nodes. It waits only once for a node that does not answer.
// It is not safe for concurrent use.
type selector struct {
	s         *Service
	viewer    tree.Viewer
	bytesLeft int
	missing   map[string]bool
	partial   bool // a node that may have selected samples is missing
	warnings  []string
	admission *admission // of the engine's query, if there is one

	// fresh are results of rules at the time freshMs, which are not stored yet.
	fresh   []history.Sample
	freshMs int64

	copies       map[copiesKey][]blockCopy
	copiesFailed bool
}

func (s *Service) newSelector(viewer tree.Viewer) *selector {
	return &selector{
		s: s, viewer: viewer, bytesLeft: MaxSelectBytes, missing: map[string]bool{},
		copies: map[copiesKey][]blockCopy{},
	}
}

func (q *selector) missingNames() []string { return slices.Sorted(maps.Keys(q.missing)) }

func (q *selector) warn(warnings ...string) {
	for _, w := range warnings {
		if !slices.Contains(q.warnings, w) {
			q.warnings = append(q.warnings, w)
		}
	}
}

// fetch returns the selected series of all nodes, in the order of their labels.
func (q *selector) fetch(ctx context.Context, sel history.Selection) ([]*history.Series, error) {
	set := history.NewSet(q.bytesLeft)
	sel.Matchers = matchBothSpellings(sel.Matchers)
	var nodes []tree.Member
	var gone []string
	for _, m := range q.s.env.Directory.Members() {
		switch {
		case !mayHave(m.Name, m.Worker, sel):
		case q.missing[m.Name]:
			gone = append(gone, m.Name)
		default:
			nodes = append(nodes, m)
		}
	}
	if len(nodes) > 0 {
		silent, err := q.ask(ctx, nodes, sel, set)
		if err != nil {
			return nil, err
		}
		gone = append(gone, silent...)
	}
	q.partial = q.partial || len(gone) > 0
	for _, n := range q.s.env.KnownStatus().Nodes {
		if n.State == "removed" && mayHave(n.Name, n.Worker, sel) {
			gone = append(gone, n.Name)
		}
	}
	if err := q.readCopies(ctx, gone, false, sel, set); err != nil {
		return nil, err
	}
	if err := q.readCopies(ctx, q.nodesBeforeRestore(ctx, sel), true, sel, set); err != nil {
		return nil, err
	}
	if err := set.AddSamples(sel, q.freshMs, q.fresh); err != nil {
		return nil, err
	}
	q.bytesLeft -= set.Bytes()
	return respellBounds(set.Series()), nil
}

// mayHave tells whether a node can have samples of a selection. A full member may have recorded some about any node.
func mayHave(node string, worker bool, sel history.Selection) bool {
	if !worker && mayBeRecorded(sel) {
		return true
	}
	excluded, ownSeries := false, false
	for _, m := range sel.Matchers {
		excluded = excluded || m.Name == nodeLabel && !m.Matches(node)
		named := m.Name == model.MetricNameLabel && m.Type == labels.MatchEqual
		if worker && named && isClusterWide(m.Value) { // it leads no group
			return false
		}
		ownSeries = ownSeries || named && !isClusterWide(m.Value)
	}
	return !excluded || !ownSeries
}

// ask adds the nodes' samples to a set, and returns the nodes that did not answer or finish in time.
func (q *selector) ask(
	ctx context.Context, nodes []tree.Member, sel history.Selection, set *history.Set,
) (silent []string, err error) {
	var tooLarge error
	call := tree.Call{Method: dcpb.Metrics_Select_FullMethodName, Request: selectRequest(sel), Nodes: nodes}
	asking, cancel := context.WithTimeout(ctx, SelectTimeout)
	defer cancel()
	err = tree.Stream(asking, q.s.env.Fanout, call, func(n tree.Member, reply *dcpb.MetricsSelectReply) error {
		q.warn(reply.Warnings...)
		for _, series := range reply.Series {
			if !believed(n, series.Labels[model.MetricNameLabel], series.Labels[nodeLabel]) {
				continue
			}
			if err := set.Add(labels.FromMap(series.Labels), series.Chunks...); err != nil {
				return err
			}
		}
		return nil
	}, func(n tree.Member, err error) {
		switch {
		case errors.Is(err, dc.TooLarge):
			tooLarge = err
		case err != nil:
			q.missing[n.Name], silent = true, append(silent, n.Name)
		}
	})
	if err == nil || errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		err = tooLarge
	}
	return silent, err
}

// Querier implements storage.Queryable.
func (q *selector) Querier(minMs, maxMs int64) (storage.Querier, error) {
	return querier{Querier: storage.NoopQuerier(), selector: q, min: minMs, max: maxMs}, nil
}

// A querier shows a selector to the engine, which only calls Select.
type querier struct {
	storage.Querier
	selector *selector
	min, max int64
}

func (q querier) Select(
	ctx context.Context, _ bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	sel := history.Selection{Matchers: matchers, Min: q.min, Max: q.max}
	if hints != nil {
		sel.Min, sel.Max = hints.Start, hints.End
	}
	admission := q.selector.admission
	if admission.err != nil {
		return storage.ErrSeriesSet(admission.err)
	}
	series, err := q.selector.fetch(ctx, sel)
	if err != nil {
		admission.fail(err)
		return storage.ErrSeriesSet(err)
	}
	admission.selected = append(admission.selected, shapeOf(series))
	admission.advance(ctx)
	return &seriesSet{rest: series}
}

type seriesSet struct {
	at   *history.Series
	rest []*history.Series
}

func (s *seriesSet) Next() bool {
	if len(s.rest) == 0 {
		return false
	}
	s.at, s.rest = s.rest[0], s.rest[1:]
	return true
}

func (s *seriesSet) At() storage.Series                { return lazySeries{s.at} }
func (s *seriesSet) Err() error                        { return nil }
func (s *seriesSet) Warnings() annotations.Annotations { return nil }

// A lazySeries stays compressed until the engine reads it.
type lazySeries struct{ series *history.Series }

func (s lazySeries) Labels() labels.Labels { return s.series.Labels }

func (s lazySeries) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	points, err := s.series.Points()
	if err != nil {
		return failedIterator{chunkenc.NewNopIterator(), err}
	}
	floats := make([]promql.FPoint, len(points))
	for i, p := range points {
		floats[i] = promql.FPoint{T: p.T, F: p.V}
	}
	return promql.NewStorageSeries(promql.Series{Floats: floats}).Iterator(reuse)
}

type failedIterator struct {
	chunkenc.Iterator
	err error
}

func (f failedIterator) Err() error { return f.err }
