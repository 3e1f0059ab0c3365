package metrics

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
)

// boundLabelOf returns the label in which the series of a family have a number, if there is one.
func boundLabelOf(f *dto.MetricFamily) model.LabelName {
	switch f.GetType() {
	case dto.MetricType_HISTOGRAM:
		return model.BucketLabel
	case dto.MetricType_SUMMARY:
		return model.QuantileLabel
	}
	return ""
}

// spellBound writes the bound of a bucket, or a quantile, as Prometheus 3 stores it: 1 is "1.0".
func spellBound(text string) string {
	if bound, err := strconv.ParseFloat(text, 64); err == nil {
		return labels.FormatOpenMetricsFloat(bound)
	}
	return text
}

// matchBothSpellings makes le="1" and le="1.0" select the same series. Release 0.12 stored the first, so queries and
// old samples have it.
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
