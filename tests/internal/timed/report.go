package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	slowestTests = 30

	passed, failed, skipped = "pass", "fail", "skip"
)

// A record is the result of a test, of a package, or of a part if it has no name.
type record struct {
	Part string
	name
	Result  string
	Elapsed time.Duration // without the wait for its turn
	CPU     time.Duration
	Shared  time.Duration `json:",omitempty"` // the part of CPU that is an equal share of a process
	Cluster bool          `json:",omitempty"` // it has started daemons
	Output  string        `json:",omitempty"` // of a failure, or the reason for a skip
	Context string        `json:",omitempty"` // of a failure: the time, the load and the seed of property tests
}

func readRecords(file string) (records []record, _ error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for lines := json.NewDecoder(f); lines.More(); {
		var r record
		if err := lines.Decode(&r); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		records = append(records, r)
	}
	return records, nil
}

func (n name) String() string { return strings.TrimPrefix(n.Package, "missingos/") + " " + n.Test }

func printReport(w io.Writer, records []record) {
	printSkips(w, records)
	fmt.Fprintln(w, "\n elapsed  processor  slowest tests (~ is an estimate: tests ran at once in one process)")
	for _, r := range slowest(records) {
		printTimes(w, r, fmt.Sprintf("%s (%s)", r.name, r.Part))
	}
	fmt.Fprintln(w, "\n elapsed  processor  part")
	counts := map[string]int{}
	for _, r := range records {
		if r.Package == "" {
			printTimes(w, r, r.Part+": "+r.Result)
		} else if r.Test != "" {
			counts[r.Result]++
		}
	}
	printFailures(w, records)
	fmt.Fprintf(w, "\ntests: %d passed, %d failed, %d skipped\n", counts[passed], counts[failed], counts[skipped])
}

func printTimes(w io.Writer, r record, title string) {
	cpu := fmt.Sprintf("%.0f s", max(r.CPU, 0).Seconds())
	if r.Shared > r.CPU/5 {
		cpu = "~" + cpu
	}
	fmt.Fprintf(w, "%6.0f s %10s  %s\n", r.Elapsed.Seconds(), cpu, title)
}

// slowest ranks top-level tests. If subtests start clusters, as scripts do, it ranks those instead.
func slowest(records []record) []record {
	replaced := map[name]bool{}
	for _, r := range records {
		if top, _, sub := strings.Cut(r.Test, "/"); sub && r.Cluster {
			replaced[name{r.Package, top}] = true
		}
	}
	tests := slices.DeleteFunc(slices.Clone(records), func(r record) bool {
		return r.Test == "" || replaced[r.name] || strings.Contains(r.Test, "/") && !r.Cluster
	})
	slices.SortStableFunc(tests, func(a, b record) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	return tests[:min(len(tests), slowestTests)]
}

var sourceLine = regexp.MustCompile(`^\S+\.go:\d+: ?`)

func printSkips(w io.Writer, records []record) {
	byReason := map[string][]name{}
	for _, r := range records {
		if r.Result == skipped && r.Test != "" {
			reason := sourceLine.ReplaceAllString(r.Output, "")
			byReason[reason] = append(byReason[reason], r.name)
		}
	}
	if len(byReason) > 0 {
		fmt.Fprintln(w, "\n skipped  reason (first test)")
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		fmt.Fprintf(w, "%8d  %s (%s)\n", len(byReason[reason]), reason, byReason[reason][0])
	}
}
