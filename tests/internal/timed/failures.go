package main

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"
	"strings"
	"time"
)

// A log that is cut keeps its end, so the report repeats the first failures there. The records have all their output.
const (
	repeatedFailures = 8
	excerptLines     = 25 // from the start of a failure's output, from its end, and at most from between them
)

func (r *record) fail(output string) {
	load, _ := os.ReadFile("/proc/loadavg") // a failure is reported also without it
	r.Result, r.Output = failed, output
	r.Context = fmt.Sprintf("at %s, load %s on %d processors, RAPID_SEED=%s",
		time.Now().Format(time.TimeOnly), strings.TrimSpace(string(load)), runtime.NumCPU(), os.Getenv("RAPID_SEED"))
}

// verdictLine matches what go test prints for every package that fails.
var verdictLine = regexp.MustCompile(`(?m)^(FAIL(\t\S+\t[\d.]+s)?|exit status 1)\n`)

func printFailures(w io.Writer, records []record) {
	var titles []string
	repeated := 0
	for _, r := range records {
		if r.Result != failed {
			continue
		}
		title := strings.TrimSpace(fmt.Sprintf("failed: %s %s", r.Part, r.name))
		titles = append(titles, title)
		if output := verdictLine.ReplaceAllString(r.Output, ""); output != "" && repeated < repeatedFailures {
			repeated++
			fmt.Fprintf(w, "\n%s\n%s\n", title, r.Context)
			printExcerpt(w, output)
		}
	}
	if len(titles) > 0 {
		fmt.Fprintf(w, "\n%s\n", strings.Join(titles, "\n"))
	}
}

var keyLine = regexp.MustCompile(`(?i)evidence: |seed[ =]|undecided|^panic: |^fatal error: |DATA RACE`)

func printExcerpt(w io.Writer, output string) {
	lines := strings.Split(strings.TrimRight(output, "\n"), "\n")
	between, next := 0, 0
	for i, line := range lines {
		if i >= excerptLines && i < len(lines)-excerptLines {
			if between == excerptLines || !keyLine.MatchString(line) {
				continue
			}
			between++
		}
		if i > next {
			fmt.Fprintf(w, "[%d lines are left out]\n", i-next)
		}
		fmt.Fprintf(w, "%.300s\n", line)
		next = i + 1
	}
}
