package metrics

import (
	"cmp"
	"errors"
	"time"

	"github.com/prometheus/common/model"

	"missingos/srv/dc"
	"missingos/srv/dc/units"
)

// The default settings.
const (
	DefaultInterval       = 10 * time.Second
	DefaultBlockSpan      = 30 * time.Minute
	DefaultRetention      = 7 * 24 * time.Hour
	DefaultRetentionBytes = 1 << 30
	DefaultMaxSeries      = 20_000
	DefaultMaxJobSeries   = 5_000
)

// Limits that are not settings.
const (
	MaxQueryBytes    = 8 << 10   // of an expression
	MaxQuerySteps    = 11_000    // of a range query
	MaxSubquerySteps = 1_000_000 // of a subquery
	MaxLabelCopies   = 16        // that nested calls of label_replace and label_join make of a label's value
	MaxQuerySamples  = 2_000_000 // that the engine holds at once
	MaxSelectBytes   = 32 << 20  // of the samples that one query selects
	MaxQueryMemory   = 256 << 20 // that the queries of a node could need together, besides their samples
	MaxResultBytes   = 128 << 20 // of a result, and of all that wait for their readers
	MaxPatternSize   = 10_000    // of a request's regular expressions, with repeats written out
	MaxPatternGroups = 64        // capturing groups of a regular expression
	MaxQueries       = 8         // that a node evaluates at once, and that it selects samples for
	QueryTimeout     = 30 * time.Second
	SelectTimeout    = 10 * time.Second // for a node to send the samples of one selector
	MaxGoneNodes     = 64               // whose copies one query reads

	MaxScrapeBytes = 2 << 20 // of a task's answer
	MaxSeriesBytes = 1 << 10 // of a scraped series' name and labels
	ScrapeTimeout  = 5 * time.Second
	MaxScrapes     = 32 // at once

	MaxAlertsOfAKind = 50
)

// Settings bound what a node measures and keeps. Zero values mean the defaults.
type Settings struct {
	Interval       time.Duration // between two samples
	BlockSpan      time.Duration // after which samples are sealed into a file, and copied to /dc/data
	Retention      time.Duration
	RetentionBytes int64 // on this node, and again for its copies
	MaxSeries      int   // of this node in one block
	MaxJobSeries   int   // of one job on this node in one block
}

func (s Settings) withDefaults() Settings {
	return Settings{
		Interval: cmp.Or(s.Interval, DefaultInterval), BlockSpan: cmp.Or(s.BlockSpan, DefaultBlockSpan),
		Retention:      cmp.Or(s.Retention, DefaultRetention),
		RetentionBytes: cmp.Or(s.RetentionBytes, DefaultRetentionBytes),
		MaxSeries:      cmp.Or(s.MaxSeries, DefaultMaxSeries),
		MaxJobSeries:   cmp.Or(s.MaxJobSeries, DefaultMaxJobSeries),
	}
}

// Validate returns all problems at once.
func (s Settings) Validate() error {
	s = s.withDefaults()
	var problems []error
	check := func(ok bool, problem string) {
		if !ok {
			problems = append(problems, dc.Errorf(dc.Invalid, "", "", "%s", problem))
		}
	}
	check(s.Interval >= 100*time.Millisecond && s.Interval <= 2*time.Minute,
		"the interval of metrics must be between 100ms and 2m")
	check(s.BlockSpan >= s.Interval, "a block of metrics must span at least one interval")
	check(s.Retention >= s.Interval, "the retention of metrics must be at least one interval")
	check(s.RetentionBytes >= 1<<20, "metrics need at least 1M of disk space")
	check(s.MaxSeries > 0 && s.MaxJobSeries > 0, "the limits of series must be positive")
	return errors.Join(problems...)
}

// ParseDuration reads a positive duration such as 90s, 1.5h or 7d. It also takes Prometheus' years.
func ParseDuration(text string) (time.Duration, error) {
	d, err := units.ParseDuration(text)
	if withYears, notPrometheus := model.ParseDuration(text); notPrometheus == nil {
		d, err = time.Duration(withYears), nil
	}
	if err != nil || d <= 0 {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a duration such as 90s, 12h or 7d", text)
	}
	return d, nil
}
