package age

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"missingos/srv/dc/retry"
)

const (
	minRounds = 4
	// roundEvery keeps the rate even. Much is kept for a time, and so takes more on a machine that runs rounds faster.
	roundEvery = 30 * time.Second
	// warmUp is how long it takes until all that is kept for a time has begun to go. It must be over in the middle.
	warmUp = 12 * time.Minute
)

// steady are the gauges that need no warm-up.
var steady = []string{"processes", "mounts", "cgroups"}

func TestNothingGrowsWithHistory(t *testing.T) {
	var length time.Duration
	if text := os.Getenv("DC_AGE"); text != "" {
		var err error
		length, err = time.ParseDuration(text)
		must(t, err)
	}
	bounds, c := readBounds(t), newCluster(t)
	var samples []sample
	operations, began := 0, time.Now()
	for round := 0; round < minRounds || time.Since(began) < length; round++ {
		next := time.Now().Add(min(roundEvery, length))
		operations += c.round(round)
		g := c.read()
		samples = append(samples, sample{operations, g})
		t.Logf("%4.0f s: %6d operations, %.0f goroutines, %.0f MiB of heap, %.0f MiB of Raft log",
			time.Since(began).Seconds(), operations, g["goroutines"], g["heap"]/(1<<20), g["bytes log"]/(1<<20))
		text, err := json.Marshal(samples)
		must(t, err)
		must(t, os.WriteFile(c.root+"/gauges.json", text, 0o644))
		retry.Sleep(c.ctx, time.Until(next))
	}
	if length < 2*warmUp {
		t.Logf("a run of less than %v judges the growth only of %v", 2*warmUp, steady)
	}
	judge(t, bounds, samples, length >= 2*warmUp)
	if alerts := c.sh(1, "grep -v '^#' metrics/alerts || true"); strings.Contains(alerts, "-failing") {
		t.Errorf("unattended work fails:\n%s", alerts)
	}
}

// judge fails the test for each gauge beyond its bound, and prints those that have changed.
func judge(t *testing.T, bounds []bound, samples []sample, warm bool) {
	all := gauges{}
	for _, s := range samples {
		maps.Copy(all, s.Gauges)
	}
	var report strings.Builder
	table := tabwriter.NewWriter(&report, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\ngauge\tfirst\tmiddle\tlast\thighest\tfor 1,000 operations\tbound")
	for _, gauge := range slices.Sorted(maps.Keys(all)) {
		b, s := boundOf(t, bounds, gauge), seriesOf(samples, gauge)
		judged := warm || b.form == "At most" || slices.Contains(steady, gauge)
		if got := b.measure(s); judged && got > b.amount {
			t.Errorf("%s is beyond its bound %q, with %s", gauge, b.text, format(gauge, got))
		}
		if strings.Contains(gauge, " ") && slices.Max(s.values)-slices.Min(s.values) <= b.amount/4 && b.form == "Grows by" {
			continue
		}
		fmt.Fprint(table, gauge)
		n := len(s.values)
		for _, value := range []float64{s.values[0], s.values[n/2], s.values[n-1], slices.Max(s.values), s.slope()} {
			fmt.Fprint(table, "\t", format(gauge, value))
		}
		fmt.Fprintln(table, "\t"+b.text)
	}
	must(t, table.Flush())
	t.Log(report.String())
}
