package metrics

import (
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/metrics/history"
)

// respellBounds gives series the bounds that queries show. They are stored as in release 0.12, so that a bucket stays
// one series across an upgrade, and nodes of that release find it.
func respellBounds(all []*history.Series) []*history.Series {
	changed := false
	for _, s := range all {
		name := model.QuantileLabel
		if strings.HasSuffix(s.Labels.Get(model.MetricNameLabel), "_bucket") {
			name = model.BucketLabel
		}
		if stored := s.Labels.Get(name); stored != "" && spellBound(stored) == stored+".0" {
			s.Labels, changed = labels.NewBuilder(s.Labels).Set(name, stored+".0").Labels(), true
		}
	}
	if !changed {
		return all
	}
	set := history.NewSet(math.MaxInt) // it merges and sorts them
	for _, s := range all {
		_ = set.Add(s.Labels, s.Chunks...)
	}
	return set.Series()
}

// spellBound writes the bound of a bucket, or a quantile, as Prometheus 3 stores it: 1 is "1.0".
func spellBound(text string) string {
	if bound, err := strconv.ParseFloat(text, 64); err == nil {
		return labels.FormatOpenMetricsFloat(bound)
	}
	return text
}

// matchBothSpellings makes le="1" and le="1.0" select the same series. Samples are stored with the first.
func matchBothSpellings(matchers []*labels.Matcher) []*labels.Matcher {
	matchers = slices.Clone(matchers)
	for i, m := range matchers {
		if m.Name != model.BucketLabel && m.Name != model.QuantileLabel {
			continue
		}
		values := m.SetMatches()
		if m.Type == labels.MatchEqual || m.Type == labels.MatchNotEqual {
			values = []string{m.Value}
		}
		var patterns []string
		widened := false
		for _, value := range values {
			whole := strings.TrimSuffix(value, ".0")
			if spellBound(whole) == whole+".0" {
				patterns, widened = append(patterns, regexp.QuoteMeta(whole)+`(?:\.0)?`), true
			} else {
				patterns = append(patterns, regexp.QuoteMeta(value))
			}
		}
		kind := labels.MatchRegexp
		if m.Type == labels.MatchNotEqual || m.Type == labels.MatchNotRegexp {
			kind = labels.MatchNotRegexp
		}
		if !widened {
			continue
		}
		if both, err := labels.NewMatcher(kind, m.Name, strings.Join(patterns, "|")); err == nil {
			matchers[i] = both
		}
	}
	return matchers
}
