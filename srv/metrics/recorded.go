package metrics

import (
	"context"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"

	"missingos/srv/dc"
	"missingos/srv/metrics/history"
	"missingos/srv/metrics/internal/alerting"
	"missingos/srv/metrics/internal/rules"
	"missingos/srv/segment"
	"missingos/srv/tree"
)

// Labels that a recorded series has only while it is stored. The store limits series by the label job, so that holds
// the owner, unless the owner is an administrator.
const (
	ownerLabel     = "__owner__"
	storedJobLabel = "__job__"
)

// recordedShare is the part of the retention's bytes that the results of rules get besides.
const recordedShare = 4

// recorded is the results of rules from the times when this node was the evaluator. They have a store of their own,
// because a round of rules ends after the samples of its time are stored.
type recorded struct {
	cfg     history.Config
	archive *segment.Archive
	copier  *segment.Copier
	store   *history.Store // it is set before Service.opened is closed
}

func newRecorded(cfg Config) *recorded {
	env, dir := cfg.Env, filepath.Join(alerting.Dir(cfg.Env), "history")
	r := &recorded{
		cfg: historyConfig(cfg, dir), archive: &segment.Archive{Files: cfg.Files, Kind: "recorded", Self: env.Node},
	}
	r.cfg.MaxBytes /= recordedShare
	r.copier = newCopier(env, r.archive, r.cfg, func() *history.Store { return r.store })
	return r
}

func (r *recorded) append(at time.Time, results []alerting.Recorded) (overLimit []alerting.Owner) {
	share := func(o alerting.Owner) string {
		if o.Admin {
			return ""
		}
		return strconv.FormatUint(uint64(o.UID), 10)
	}
	var samples []history.Sample
	for _, result := range results {
		owner := strconv.FormatUint(uint64(result.Owner.UID), 10)
		for _, s := range result.Samples {
			s.Labels = labels.NewBuilder(s.Labels).Set(storedJobLabel, s.Labels.Get(jobLabel)).
				Set(jobLabel, share(result.Owner)).Set(ownerLabel, owner).Labels()
			samples = append(samples, s)
		}
	}
	before := r.store.Blocks()
	dropped := r.store.Append(at.UnixMilli(), samples)
	if !slices.Equal(before, r.store.Blocks()) {
		r.copier.Wake()
	}
	for _, result := range results {
		if dropped[share(result.Owner)] > 0 {
			overLimit = append(overLimit, result.Owner)
		}
	}
	return overLimit
}

// mayBeRecorded tells whether a selection can match results of rules.
func mayBeRecorded(sel history.Selection) bool {
	return !slices.ContainsFunc(sel.Matchers, func(m *labels.Matcher) bool {
		return m.Name == model.MetricNameLabel && m.Type == labels.MatchEqual && !rules.Recordable(m.Value)
	})
}

// storedSelection is a selection for the labels that recorded series are stored with.
func storedSelection(sel history.Selection) history.Selection {
	sel.Matchers = slices.Clone(sel.Matchers)
	for i, m := range sel.Matchers {
		if m.Name == jobLabel {
			sel.Matchers[i] = labels.MustNewMatcher(m.Type, storedJobLabel, m.Value) // it has been compiled before
		}
	}
	return sel
}

// visibleRecorded returns the stored series that a reader may see, with the labels that their rules gave them.
func visibleRecorded(v tree.Viewer, stored *history.Set) (visible []*history.Series) {
	for _, s := range stored.Series() {
		owner, err := strconv.ParseUint(s.Labels.Get(ownerLabel), 10, 32)
		if err == nil && seesResults(v, uint32(owner)) {
			s.Labels = labels.NewBuilder(s.Labels).Set(jobLabel, s.Labels.Get(storedJobLabel)).
				Del(storedJobLabel, ownerLabel).Labels()
			visible = append(visible, s)
		}
	}
	return visible
}

// seesResults tells whether a reader may see what the rules of an owner give. That can tell of any series.
func seesResults(v tree.Viewer, owner uint32) bool {
	return v.Is(owner) || v.ReadsAll("metrics") && v.ReadsAll("jobs") && v.ReadsAll("kv") && v.ReadsAll("topics")
}

// A session implements [alerting.Session]. Its queries wait only once for a node that does not answer.
type session struct {
	s     *Service
	at    time.Time
	fresh []history.Sample
	last  *selector
}

func (s *Service) newSession(at time.Time) alerting.Session { return &session{s: s, at: at} }

func (n *session) Add(samples ...history.Sample) { n.fresh = append(n.fresh, samples...) }

func (n *session) Query(ctx context.Context, expr string, at time.Time) (vector promql.Vector, partial bool, _ error) {
	result, err := n.s.query(ctx, Query{Expr: expr, End: at}, func(q *selector) {
		if n.last != nil {
			q.missing, q.copies, q.copiesFailed = n.last.missing, n.last.copies, n.last.copiesFailed
		}
		n.last, q.fresh, q.freshMs = q, n.fresh, n.at.UnixMilli()
	})
	if err != nil {
		return nil, false, err
	}
	if result.Type != "vector" && result.Type != "scalar" {
		return nil, false, dc.Errorf(dc.Invalid, "query", "", "the result is not an instant vector or a scalar")
	}
	for _, series := range result.Series {
		p := series.Points[0]
		vector = append(vector, promql.Sample{Metric: labels.FromMap(series.Labels), T: p.Millis, F: p.Value})
	}
	return vector, n.last.partial, nil
}
