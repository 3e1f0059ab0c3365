package metricsfs

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
	"missingos/srv/metrics"
)

const usage = `Write a PromQL expression, then read a line for each sample: SERIES VALUE TIME.
Before the expression: since=DURATION|TIME step=DURATION until=DURATION|TIME format=json
Example: since=1h step=1m sum by (job) (rate(dc_job_cpu_seconds_total[1m]))
`

const (
	timeFormat = "2006-01-02T15:04:05.000Z"
	longestAgo = 100 * 365 * 24 * time.Hour
	nameLabel  = "__name__"
)

func queryFile(key string, m Metrics) synth.File {
	parse := func(text []byte) (request, error) {
		r, err := parseRequest(string(text), m.Now())
		if err == nil {
			err = m.Check(r.Query)
		}
		return r, err
	}
	return synth.Clone(key, synth.CloneSpec{
		Usage: usage, Question: true, Repeatable: true, Max: metrics.MaxQueryBytes,
		Validate: func(_ context.Context, text []byte) error {
			_, err := parse(text)
			return err
		},
		Commit: func(ctx context.Context, text []byte) (synth.Source, error) {
			r, err := parse(text)
			if err != nil {
				return nil, err
			}
			return synth.Pipe(ctx, func(ctx context.Context, emit func([]byte) error) error {
				result, err := m.Query(ctx, r.Query)
				if err != nil {
					return err
				}
				release, err := m.Hold(result.Bytes())
				if err != nil {
					return err
				}
				defer release()
				return writeResult(result, r.json, emit)
			}), nil
		},
	})
}

type request struct {
	metrics.Query
	json bool
}

// option matches NAME=VALUE. No expression begins like that, since PromQL compares with == and !=.
var option = regexp.MustCompile(`^\s*([a-z]+)=([^=\s]\S*|\s|$)`)

// parseRequest reads the options, and leaves spaces in their place so that positions in the expression stay right.
func parseRequest(text string, now time.Time) (r request, _ error) {
	text = strings.TrimRightFunc(strings.TrimPrefix(text, "\ufeff"), unicode.IsSpace)
	given, at, blanked := map[string]string{}, 0, []byte(text)
	for {
		found := option.FindStringSubmatchIndex(text[at:])
		if found == nil {
			break
		}
		start, end := at+found[2], at+found[5]
		name, value, _ := strings.Cut(strings.TrimSpace(text[start:end]), "=")
		problem := r.set(name, value, now)
		if before, ok := given[name]; ok && before != value {
			problem = "it is given twice"
		}
		if problem != "" {
			line, column := 1+strings.Count(text[:start], "\n"), start-strings.LastIndexByte(text[:start], '\n')
			err := dc.Errorf(dc.Invalid, "query", "", "%d:%d: %s=%q: %s", line, column, name, value, problem)
			return r, strict.Final(err)
		}
		copy(blanked[start:], strings.Repeat(" ", end-start))
		given[name], at = value, end
	}
	if r.Step != 0 && r.Start.IsZero() {
		return r, dc.Errorf(dc.Invalid, "query", "", "1:1: step needs since")
	}
	if r.Expr = string(blanked); r.End.IsZero() {
		r.End = now
	}
	return r, nil
}

// set returns what is wrong with an option, if anything.
func (r *request) set(name, value string, now time.Time) (problem string) {
	d, err := synth.Duration(value, longestAgo)
	isDuration := err == nil && d > 0
	switch name {
	case "since", "until":
		t, err := time.Parse(time.RFC3339, value)
		if isDuration {
			t = now.Add(-d)
		} else if err != nil || t.IsZero() {
			return "it must be a duration such as 90s, 1h or 7d, or a time such as 2030-01-31T12:00:00Z"
		}
		if name == "since" {
			r.Start = t
		} else {
			r.End = t
		}
	case "step":
		if r.Step = d; !isDuration {
			return "it must be a duration such as 10s or 1h"
		}
	case "format":
		if r.json = value == "json"; !r.json && value != "text" {
			return "it must be text or json"
		}
	default:
		return "the options are since, until, step and format; PromQL compares with =="
	}
	return ""
}

// A sample is a line of an answer in JSON. Its value is text, as in Prometheus' API, because it can be NaN.
type sample struct {
	Metric map[string]string `json:"metric"`
	Value  string            `json:"value"`
	Time   string            `json:"time"`
}

func writeResult(result metrics.Result, asJSON bool, emit func([]byte) error) error {
	var text []byte
	for _, series := range result.Series {
		name := seriesText(series.Labels)
		for _, p := range series.Points {
			s := sample{series.Labels, metrics.FormatValue(p.Value), time.UnixMilli(p.Millis).UTC().Format(timeFormat)}
			if result.Type == "string" {
				if s.Value = result.Text; !asJSON {
					s.Value = strconv.Quote(s.Value)
				}
			}
			if asJSON {
				text = appendJSON(text[:0], s)
			} else {
				text = append(text[:0], name+" "+s.Value+" "+s.Time+"\n"...)
			}
			if err := emit(text); err != nil {
				return err
			}
		}
	}
	if asJSON {
		if len(result.Missing)+len(result.Warnings) == 0 {
			return nil
		}
		return emit(appendJSON(nil, notes{result.Missing, result.Warnings}))
	}
	text = text[:0]
	for _, w := range result.Warnings {
		text = append(text, "# "+strings.Map(printable, w)+"\n"...)
	}
	return emit(append(text, metrics.MissingLine(result.Missing)...))
}

func printable(r rune) rune {
	if unicode.IsPrint(r) {
		return r
	}
	return ' '
}

var plainName = regexp.MustCompile(`^[a-zA-Z_:][a-zA-Z0-9_:]*$`)

// seriesText writes labels as a PromQL selector, with control characters escaped.
func seriesText(labels map[string]string) string {
	var metric string
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		switch value := labels[name]; {
		case name == nameLabel && plainName.MatchString(value):
			metric = value
		case plainName.MatchString(name):
			pairs = append(pairs, name+"="+strconv.Quote(value))
		default:
			pairs = append(pairs, strconv.Quote(name)+"="+strconv.Quote(value))
		}
	}
	if metric != "" && len(pairs) == 0 {
		return metric
	}
	return metric + "{" + strings.Join(pairs, ",") + "}"
}
