package rules

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"gopkg.in/yaml.v3"

	"missingos/srv/dc"
)

// Limits of one file.
const (
	MaxFileBytes = 256 << 10
	MaxFileRules = 1000
	// maxExpandedBytes bounds the expressions, labels and annotations with YAML's aliases written out.
	maxExpandedBytes = 4 * MaxFileBytes
	maxNameBytes     = 256
)

// The series that tell which alerts are pending or firing.
const (
	AlertsSeries   = "ALERTS"
	ForStateSeries = "ALERTS_FOR_STATE"
)

// Options say what a file may contain. Both functions are required.
type Options struct {
	// CheckExpr and CheckPattern refuse an expression or a regular expression that would cost too much.
	CheckExpr, CheckPattern func(string) error
	// AnyName allows recording rules whose names have no colon.
	AnyName bool
}

// A Rule is an alerting or a recording rule, with the settings of its group.
type Rule struct {
	Alert, Record string // one of them is set
	// Key is unique in the file. As in Prometheus, it follows the rule's group, name and labels, and no other edit.
	Key  string
	Line int
	Expr string

	Interval, Offset   time.Duration // an Interval of 0 means the default
	For, KeepFiringFor time.Duration

	limit               int
	labels, annotations map[string]string // an alerting rule's are results of [meter]
	checkPattern        func(string) error
}

// Name is that of the alert or of the recorded series.
func (r *Rule) Name() string { return r.Alert + r.Record }

// BuildsOn tells whether the expression selects one of these recorded series, other than the rule's own.
func (r *Rule) BuildsOn(names []string) bool {
	if len(names) == 0 {
		return false
	}
	expr, _ := newParser().ParseExpr(r.Expr) // Parse has checked it
	return slices.ContainsFunc(slices.Concat(parser.ExtractSelectors(expr)...), func(m *labels.Matcher) bool {
		return m.Name == model.MetricNameLabel && (m.Type == labels.MatchEqual || m.Type == labels.MatchRegexp) &&
			slices.ContainsFunc(names, func(name string) bool { return name != r.Record && m.Matches(name) })
	})
}

// Recordable tells whether a series of that name can be the result of a rule.
func Recordable(name string) bool {
	ofDaemon := strings.HasPrefix(name, "dc_") || strings.HasPrefix(name, "go_") || strings.HasPrefix(name, "process_")
	return strings.Contains(name, ":") || !ofDaemon && name != "up"
}

// Parse returns the rules of a file in order. Its error is of kind dc.Invalid or dc.TooLarge, and names the line.
func Parse(text []byte, opts Options) (_ []*Rule, err error) {
	defer func() {
		if p := recover(); p != nil { // rulefmt reads the file twice, and relies on getting the same lists
			err = dc.Errorf(dc.Invalid, "", "", "line 1: this is not a rule file: %v", p)
		}
	}()
	if len(text) > MaxFileBytes {
		return nil, dc.Errorf(dc.TooLarge, "", "", "the file exceeds the limit of %d KiB", MaxFileBytes>>10)
	}
	p := &fileParser{opts: opts, lines: map[string][]int{}}
	if err = p.file(text); err == nil {
		err = p.validate(text)
	}
	if err != nil {
		return nil, dc.Errorf(dc.Invalid, "", "", "%w", err)
	}
	return p.rules, nil
}

// CheckStart refuses the first lines of a file if no further lines can make it valid.
func CheckStart(lines []byte) error {
	decoder := yaml.NewDecoder(bytes.NewReader(lines))
	decoder.KnownFields(true)
	if err, ok := errors.AsType[*yaml.TypeError](decoder.Decode(&rulefmt.RuleGroups{})); ok {
		return dc.Errorf(dc.Invalid, "", "", "%w", yamlError(err, 1))
	}
	return nil
}

type fileParser struct {
	opts     Options
	rules    []*Rule
	lines    map[string][]int // of the rules of each group
	expanded int
}

func errorAt(line int, format string, args ...any) error {
	return fmt.Errorf("line %d: %w", line, fmt.Errorf(format, args...))
}

var (
	hasLine      = regexp.MustCompile(`^line \d+: `)
	hasPosition  = regexp.MustCompile(`^(\d+:\d+: )+`)
	unknownField = regexp.MustCompile(`field (.*) not found in type .*`)
)

// yamlError returns the first problem of a decoder. line is for those that name none.
func yamlError(err error, line int) error {
	text := strings.TrimSpace(strings.TrimPrefix(strings.TrimPrefix(err.Error(), "yaml: "), "unmarshal errors:"))
	text, _, _ = strings.Cut(text, "\n")
	if text = unknownField.ReplaceAllString(text, "unknown key $1"); hasLine.MatchString(text) {
		return errors.New(text)
	}
	return errorAt(line, "%s", text)
}

// checkSyntax names the first line with which the text has its error. The parser names the start of the enclosing
// block, which can be far above.
func checkSyntax(text []byte) error {
	problem := func(text []byte) error { return yaml.Unmarshal(text, new(yaml.Node)) }
	whole := problem(text)
	if whole == nil {
		return nil
	}
	lines := bytes.SplitAfter(text, []byte("\n"))
	line := sort.Search(len(lines), func(n int) bool {
		err := problem(slices.Concat(lines[:n]...))
		return err != nil && err.Error() == whole.Error()
	})
	return errorAt(line, "%s", hasLine.ReplaceAllString(strings.TrimPrefix(whole.Error(), "yaml: "), ""))
}

func (p *fileParser) file(text []byte) error {
	if err := checkSyntax(text); err != nil {
		return err
	}
	var file struct{ Groups []yaml.Node }
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	if err := decoder.Decode(&file); errors.Is(err, io.EOF) {
		return nil
	} else if err != nil {
		return yamlError(err, 1)
	}
	for {
		var next yaml.Node
		if err := decoder.Decode(&next); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return yamlError(err, 1)
		}
		if next.Content[0].Tag != "!!null" {
			return errorAt(next.Line, "a second YAML document is not supported; put it into a file of its own")
		}
	}
	for i := range file.Groups {
		if err := p.group(&file.Groups[i]); err != nil {
			return err
		}
	}
	return nil
}

// lineOf returns the line of a key of a mapping, or else that of the mapping.
func lineOf(mapping *yaml.Node, path ...string) int {
	for i := 0; len(path) > 0 && i+1 < len(mapping.Content); i += 2 {
		if key := mapping.Content[i]; key.Value == path[0] && len(path) == 1 {
			return key.Line
		} else if key.Value == path[0] {
			return lineOf(mapping.Content[i+1], path[1:]...)
		}
	}
	return mapping.Line
}

// decode is Node.Decode with the line of a bad duration, which the decoder does not name.
func decode[T any](mapping *yaml.Node, durations ...string) (value T, _ error) {
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		if key := mapping.Content[i]; slices.Contains(durations, key.Value) {
			if err := mapping.Content[i+1].Decode(new(model.Duration)); err != nil {
				return value, yamlError(err, key.Line)
			}
		}
	}
	if err := mapping.Decode(&value); err != nil {
		return value, yamlError(err, mapping.Line)
	}
	return value, nil
}

type group struct {
	Name     string
	Interval model.Duration
	Offset   model.Duration `yaml:"query_offset"`
	Limit    int
	Labels   map[string]string
	Rules    []yaml.Node
}

func (p *fileParser) group(node *yaml.Node) error {
	g, err := decode[group](node, "interval", "query_offset")
	if err != nil {
		return err
	}
	switch _, repeated := p.lines[g.Name]; {
	case g.Name == "" || len(g.Name) > maxNameBytes:
		return errorAt(node.Line, "a group needs a name of up to %d bytes", maxNameBytes)
	case repeated:
		return errorAt(lineOf(node, "name"), "the group %q is repeated", g.Name)
	}
	if err := p.checkLabels(node, g.Labels); err != nil {
		return err
	}
	p.lines[g.Name] = nil
	named := map[string]int{}
	for i := range g.Rules {
		r, err := p.rule(&g.Rules[i], g)
		if err != nil {
			return err
		}
		id := fmt.Sprintf("%q %q %x", g.Name, r.Name(), model.LabelsToSignature(r.labels))
		named[id]++
		r.Key = fmt.Sprint(id, " ", named[id])
		p.rules, p.lines[g.Name] = append(p.rules, r), append(p.lines[g.Name], r.Line)
	}
	return nil
}

// spend counts text that has to be kept and compiled.
func (p *fileParser) spend(line int, texts ...string) error {
	for _, text := range texts {
		p.expanded += len(text) + 1
	}
	if p.expanded > maxExpandedBytes {
		return errorAt(line, "with its aliases written out, the file exceeds the limit of %d KiB", maxExpandedBytes>>10)
	}
	return nil
}

func (p *fileParser) checkLabels(node *yaml.Node, labels map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		line, value := lineOf(node, "labels", name), labels[name]
		if !model.UTF8Validation.IsValidLabelName(name) || name == model.MetricNameLabel ||
			!model.LabelValue(value).IsValid() {
			return errorAt(line, "the label %.80q has an invalid name or value", name)
		}
		if err := p.spend(line, name, value); err != nil {
			return err
		}
	}
	return nil
}

func (p *fileParser) rule(node *yaml.Node, g group) (*Rule, error) {
	given, err := decode[rulefmt.Rule](node, "for", "keep_firing_for")
	if err != nil {
		return nil, err
	}
	r := &Rule{
		Alert: given.Alert, Record: given.Record, Line: node.Line, Expr: given.Expr,
		Interval: time.Duration(g.Interval), Offset: time.Duration(g.Offset), limit: g.Limit,
		For: time.Duration(given.For), KeepFiringFor: time.Duration(given.KeepFiringFor),
		labels: map[string]string{}, annotations: given.Annotations, checkPattern: p.opts.CheckPattern,
	}
	maps.Copy(r.labels, g.Labels)
	maps.Copy(r.labels, given.Labels)
	switch name := r.Name(); {
	case len(p.rules) == MaxFileRules:
		return nil, errorAt(r.Line, "the file exceeds the limit of %d rules", MaxFileRules)
	case name == "" || len(name) > maxNameBytes || !model.LabelValue(name).IsValid():
		return nil, errorAt(r.Line, "a rule needs `alert` or `record`, with a name of up to %d bytes", maxNameBytes)
	}
	if err := cmp.Or(p.spend(r.Line, r.Expr), p.checkLabels(node, r.labels)); err != nil {
		return nil, err
	}
	if err := p.checkExpr(r.Expr); err != nil {
		return nil, errorAt(lineOf(node, "expr"), "expr of %s: %w", r.Name(), err)
	}
	if r.Record != "" {
		return r, p.checkRecord(r)
	}
	return r, cmp.Or(p.templates(node, "labels", r.labels), p.templates(node, "annotations", r.annotations))
}

func newParser() parser.Parser { return parser.NewParser(parser.Options{}) }

func (p *fileParser) checkExpr(text string) error {
	if strings.TrimSpace(text) == "" {
		return errors.New("there is none")
	}
	if err := p.opts.CheckExpr(text); err != nil {
		if e, ok := errors.AsType[*dc.Error](err); ok && e.Err != nil {
			return e.Err
		}
		return err
	}
	expr, err := newParser().ParseExpr(text)
	if err == nil && expr.Type() != parser.ValueTypeVector && expr.Type() != parser.ValueTypeScalar {
		err = fmt.Errorf("a rule needs an instant vector or a scalar, not a %s", parser.DocumentedType(expr.Type()))
	}
	return err
}

func (p *fileParser) checkRecord(r *Rule) error {
	switch {
	case !Recordable(r.Record) || r.Record == AlertsSeries || r.Record == ForStateSeries:
		return errorAt(r.Line, "the name %s is reserved for the daemon's series", r.Record)
	case !p.opts.AnyName && !strings.Contains(r.Record, ":"):
		return errorAt(r.Line, "only an administrator may record %s, which a job could export too; "+
			"use a name with a colon, such as job:requests:rate5m", r.Record)
	case r.Offset != 0:
		return errorAt(r.Line, "query_offset is not supported in a group with recording rules; use offset in expr")
	}
	return nil
}

// templates replaces each value by its metered form.
func (p *fileParser) templates(node *yaml.Node, key string, templates map[string]string) (err error) {
	for _, name := range slices.Sorted(maps.Keys(templates)) {
		line := lineOf(node, key, name)
		if err := p.spend(line, name, templates[name]); err != nil {
			return err
		}
		if templates[name], err = meter(templates[name]); err != nil {
			return errorAt(line, "%.80s in %s: %w", name, key, err)
		}
	}
	return nil
}

// validate makes Prometheus' own checks.
func (p *fileParser) validate(text []byte) error {
	_, errs := rulefmt.Parse(text, false, model.UTF8Validation, newParser(), slog.New(slog.DiscardHandler))
	if len(errs) == 0 {
		return nil
	}
	if e, ok := errors.AsType[*rulefmt.Error](errs[0]); ok {
		problem := hasPosition.ReplaceAllString(e.Err.Error(), "")
		return errorAt(p.lines[e.Group][e.Rule-1], "%s: %s", e.RuleName, problem)
	}
	return yamlError(errs[0], 1)
}
