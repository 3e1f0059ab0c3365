package rules

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"

	"missingos/srv/dc"
)

var anything = Options{CheckExpr: func(string) error { return nil }, CheckPattern: func(string) error { return nil }}

const start = "groups:\n- name: g\n  rules:\n  - alert: A\n    expr: up\n"

var refusals = map[string]string{
	"nonsense\n":                                  "line 1: cannot unmarshal",
	"rule_files: [x]\n":                           "line 1: unknown key rule_files",
	start + "   for: [\n":                         "line 6: did not find expected key",
	start + "    for: '1m\n  - alert: B\n":        "line 6: found unexpected end of stream",
	start + "\tfor: 1m\n  - alert: B\n":           "line 6: found a tab",
	start + "    for: 5x\n":                       `line 6: unknown unit "x"`,
	start + "    four: 5m\n":                      "line 6: unknown key four",
	start + "  interval: soon\n":                  "line 6: not a valid duration",
	start + "  partial_response_strategy: warn\n": "line 6: unknown key partial_response_strategy",
	start + "    record: a:b\n":                   "line 4: A: only one of",
	start + "- name: g\n":                         `line 6: the group "g" is repeated`,
	start + "- rules: []\n":                       "line 6: a group needs a name",
	start + "  -\n":                               "line 6: a rule needs",
	start + "---\ngroups: []\n":                   "line 6: a second YAML document is not supported",
	start + "---\n---\ngroups: []\n":              "line 7: a second YAML document is not supported",
	start + "  - alert: B\n":                      "line 6: expr of B: there is none",
	start + "  - alert: B\n    expr: sum(up\n":    "line 7: expr of B: 1:7: parse error",
	start + "  - alert: B\n    expr: up[5m]\n":    "line 7: expr of B: a rule needs an instant vector",
	start + "  - {record: up, expr: '1'}\n":       "line 6: the name up is reserved",
	start + "  - {record: dc_node_up, expr: up}":  "line 6: the name dc_node_up is reserved",
	start + "  - {record: ALERTS, expr: up}":      "line 6: the name ALERTS is reserved",
	start + "  - {record: plain, expr: up}":       "line 6: only an administrator may record plain",

	start + "  - {record: 'a:b', expr: up, for: 1m}":            "line 6: a:b: invalid field 'for'",
	start + "  - {record: 'a:b', expr: up}\n  query_offset: 1m": "line 6: query_offset is not supported",
	start + "    labels:\n      a: b\n      __name__: x\n":      `line 8: the label "__name__"`,
	start + "    annotations:\n      a: '{{ $nosuch }}'\n":      "line 7: a in annotations: ",
	start + "    annotations:\n      a: '{{ nosuch 1 }}'\n":     `"nosuch" not defined`,
	start + `    labels: {a: '{{define "x"}}{{end}}'}`:          "line 6: a in labels: the actions define, block and",
	start + `    labels: {a: '{{template "text"}}'}`:            "line 6: a in labels: the actions define, block and",
}

func TestABadFileIsRefusedWithItsLine(t *testing.T) {
	for text, want := range refusals {
		_, err := Parse([]byte(text), anything)
		if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngot %v, want %s", text, err, want)
		}
	}
}

func TestAliasesCountAsWrittenOut(t *testing.T) {
	text := start + "  - &r {alert: B, expr: '" + strings.Repeat(" ", 8000) + "up'}\n" + strings.Repeat("  - *r\n", 200)
	if _, err := Parse([]byte(text), anything); err == nil || !strings.Contains(err.Error(), "aliases written out") {
		t.Errorf("got %v", err)
	}
}

func TestFilesOfOtherSystemsGiveTheSameRules(t *testing.T) {
	windows := strings.ReplaceAll(start, "\n", "\r\n")
	for _, text := range []string{windows, "\ufeff" + windows, "\ufeff---\n" + start, strings.TrimSpace(start)} {
		got, err := Parse([]byte(text), anything)
		if err = errors.Join(err, CheckStart([]byte(text))); err != nil || len(got) != 1 || got[0].Expr != "up" {
			t.Errorf("%q gives %v, %v", text, got, err)
		}
	}
}

func TestEveryStartOfAValidFileIsAccepted(t *testing.T) {
	text := ""
	for line := range strings.Lines(start + "    for: 1m\n    labels:\n      a: \"b\n        c\"\n---\n") {
		if text += line; CheckStart([]byte(text)) != nil {
			t.Errorf("%s: %v", text, CheckStart([]byte(text)))
		}
	}
	if _, err := Parse([]byte(text), anything); err != nil {
		t.Error(err)
	}
	if err := CheckStart([]byte("groups:\n- nmae: x\n")); err == nil || !strings.Contains(err.Error(), "line 2") {
		t.Errorf("a wrong key: %v", err)
	}
}

func twoSamples(context.Context, string, time.Time) (promql.Vector, error) {
	return promql.Vector{
		{Metric: labels.FromStrings("__name__", "up", "node", "n2:80"), F: 1234.5},
		{Metric: labels.FromStrings("__name__", "up", "node", "n1:80"), F: 0.25},
	}, nil
}

func expanded(t *testing.T, template string) string {
	t.Helper()
	parsed, err := Parse(fmt.Appendf(nil, "%s    annotations: {a: %q}", start, template), anything)
	if err != nil {
		t.Fatal(err)
	}
	results, err := parsed[0].Evaluate(t.Context(), time.Unix(60, 0), twoSamples, 2)
	if err != nil {
		t.Fatal(err)
	}
	return results[0].Annotations["a"]
}

func TestTemplates(t *testing.T) {
	for _, c := range [][2]string{
		{`plain }} "text"`, `plain }} "text"`},
		{`{{ $labels.node }}{{ $labels.nosuch }} {{ .Value }} {{ $value | humanize }}`, "n2:80 1234.5 1.234k"},
		{`{{ printf "%.2f" $value }} {{ $value | printf "%5.0f" }} {{ 3 | humanize }}`, "1234.50  1234 3"},
		{"a \n {{- /* b */ -}} \n c {{ \"{{\" }}", "ac {{"},
		{`{{ if gt $value 2000.0 }}a{{ else if and (gt $value 1.0) true }}b{{ else }}c{{end}}`, "b"},
		{`{{ range $i, $s := query "up" | sortByLabel "node" }}{{ $i }}={{ $s.Value }} {{ end }}`, "0=0.25 1=1234.5 "},
		{`{{ with query "up" }}{{ . | first | label "node" | stripPort }}{{ end }}`, "n2"},
		{`{{ (query "up" | first).Labels.node }} {{ (now | toTime).Year }}`, "n2:80 1970"},
		{`{{ $x := 1 }}{{ range 3 }}{{ $x = . }}{{ if eq . 1 }}{{ break }}{{ end }}{{ end }}{{ $x }}`, "1"},
		{`{{ reReplaceAll "(.*):.*" "$1" $labels.node }} {{ match "^n" $labels.node }}{{ $externalURL }}`, "n2 true"},
	} {
		if got := expanded(t, c[0]); got != c[1] {
			t.Errorf("%s gives %q, want %q", c[0], got, c[1])
		}
	}
}

func TestACostlyTemplateEndsWithAnError(t *testing.T) {
	for template, want := range map[string]string{
		`{{ range 1000000000000 }}{{ end }}`:                             "limit of 1024 KiB of work",
		`{{ range 9999 }}{{ range 9999 }}x{{ end }}{{ end }}`:            "limit of 1024 KiB of work",
		`{{ $a := "x" }}{{ range 64 }}{{ $a = print $a $a }}{{ end }}`:   "a value exceeds the limit",
		`{{ $a := "x" }}{{ range 64 }}{{ $a = args $a $a }}{{ end }}`:    "a value exceeds the limit",
		`{{ match "( ?){999}x" (printf "%999d" 1) }}`:                    "limit of 1024 KiB of work",
		`{{ printf "%999999d" 1 }}`:                                      "too wide",
		`{{ printf "%[1]*d" 999999 1 }}`:                                 "too wide",
		`{{ $a := printf "%999d%999d" 1 1 }}{{ reReplaceAll "" $a $a }}`: "limit of 1024 KiB of work",
	} {
		if got := expanded(t, template); !strings.HasPrefix(got, "<error expanding") || !strings.Contains(got, want) {
			t.Errorf("%s gives %.200q, want %q", template, got, want)
		}
	}
}

func TestAnnotationsAreUTF8(t *testing.T) {
	parsed, err := Parse([]byte(start+"    annotations: {a: !!binary /w==}"), anything)
	if err != nil {
		t.Fatal(err)
	}
	results, err := parsed[0].Evaluate(t.Context(), time.Now(), twoSamples, 2)
	if err != nil || results[0].Annotations["a"] != "\uFFFD" {
		t.Errorf("got %v, %v", results, err)
	}
}

func TestBadResultsFailTheRule(t *testing.T) {
	for more, want := range map[string]string{
		"  limit: 1\n":                                       "2 results exceed the limit of 1",
		"    labels: {node: all}\n":                          "the same labels",
		`    labels: {a: '{{ range 3000 }}x{{ end }}'}`:      "labels of a result exceed",
		`    annotations: {a: '{{ range 7000 }}x{{ end }}'}`: "annotations of an alert exceed",
	} {
		parsed, err := Parse([]byte(start+more), anything)
		if err == nil {
			_, err = parsed[0].Evaluate(t.Context(), time.Now(), twoSamples, 10)
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", more, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for text := range refusals {
		f.Add(text)
	}
	f.Add(start + `    labels: {a: '{{ range query "up" }}{{ .Value | humanize }}{{ else }}none{{ end }}'}`)
	named := regexp.MustCompile(`line \d+: `)
	f.Fuzz(func(t *testing.T, text string) {
		_ = CheckStart([]byte(text))
		parsed, err := Parse([]byte(text), anything)
		if errors.Is(err, dc.Invalid) && !named.MatchString(err.Error()) {
			t.Errorf("the error names no line: %v", err)
		}
		for _, r := range parsed {
			_, _ = r.Evaluate(t.Context(), time.Now(), twoSamples, 10)
		}
	})
}
