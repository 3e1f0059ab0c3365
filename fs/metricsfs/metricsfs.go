// Package metricsfs is the tree /dc/metrics: current values, PromQL queries, alerts and their rules. It keeps nothing,
// and no read needs a quorum. docs/man/dc-metrics.md describes the files.
package metricsfs

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"missingos/fs/synth"
	"missingos/srv/metrics"
)

// Metrics is what the tree shows; *metrics.Service has it.
type Metrics interface {
	metrics.Reader
	Now() time.Time
	Check(metrics.Query) error
	Hold(bytes int) (release func(), err error)
	Cluster(ctx context.Context) ([]byte, error)
	NodeNames(ctx context.Context) ([]string, error)
	FindNode(ctx context.Context, name string) error
	Node(ctx context.Context, name string) ([]byte, error)
	JobNames(ctx context.Context) ([]string, error)
	FindJob(ctx context.Context, name string) error
	Job(ctx context.Context, name string) ([]byte, error)
}

// New makes the directory.
func New(m Metrics) synth.Dir {
	children := []synth.Named{
		{Name: "alerts", Node: alertsFile("metrics/alerts", m, alertsText)},
		{Name: "alerts.json", Node: alertsFile("metrics/alerts.json", m, alertsJSON)},
		{Name: "cluster", Node: values("metrics/cluster", m.Cluster)},
		{Name: "jobs", Node: dir{synth.Static("metrics/jobs"), m.JobNames, m.FindJob, m.Job}},
		{Name: "nodes", Node: dir{synth.Static("metrics/nodes"), m.NodeNames, m.FindNode, m.Node}},
		{Name: "query", Node: queryFile("metrics/query", m)},
	}
	if a, ok := m.(Alerting); ok {
		children = append(children,
			synth.Named{Name: "notify", Node: newNotifyFile(a)}, synth.Named{Name: "rules", Node: rulesDir{a}})
	}
	return synth.Static("metrics", children...)
}

// values is a file of current values. Like those of /proc it has the size 0, so that stat(2) asks no node.
func values(key string, read func(context.Context) ([]byte, error)) synth.File {
	return synth.Value(key, synth.ValueSpec{Read: read, Size: func(context.Context) (int64, error) { return 0, nil }})
}

// A dir has a file of values for each node or job.
type dir struct {
	synth.Node
	names func(ctx context.Context) ([]string, error)
	find  func(ctx context.Context, name string) error
	read  func(ctx context.Context, name string) ([]byte, error)
}

func (d dir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if err := d.find(ctx, name); err != nil {
		return nil, err
	}
	return values(d.Key()+"/"+name, func(ctx context.Context) ([]byte, error) { return d.read(ctx, name) }), nil
}

func (d dir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	names, err := d.names(ctx)
	from, found := slices.BinarySearch(names, after)
	if found {
		from++
	}
	for _, name := range names[from:min(len(names), from+limit)] {
		list = append(list, synth.DirEntry{Name: name, Key: d.Key() + "/" + name})
	}
	return list, err
}

// alertsFile has its true size, so that `test -s` works.
func alertsFile(key string, m Metrics, format func([]metrics.Alert, []string) []byte) synth.File {
	return synth.Value(key, synth.ValueSpec{Read: func(ctx context.Context) ([]byte, error) {
		alerts, missing, err := m.Alerts(ctx)
		return format(alerts, missing), err
	}})
}

// FormatAlerts returns the content of the file alerts, or of alerts.json.
func FormatAlerts(alerts []metrics.Alert, missing []string, asJSON bool) []byte {
	if asJSON {
		return alertsJSON(alerts, missing)
	}
	return alertsText(alerts, missing)
}

func alertsText(alerts []metrics.Alert, missing []string) (text []byte) {
	for _, a := range alerts {
		text = fmt.Appendf(text, "%s %s %s: %s -- %s\n", a.Severity, a.Name, a.Subject, a.Problem, a.Action)
		if a.Name == metrics.AlertNodeDown && a.Rule == nil { // that names the node already
			missing = slices.DeleteFunc(missing, func(name string) bool { return name == a.Subject })
		}
	}
	return append(text, metrics.MissingLine(missing)...)
}

func alertsJSON(alerts []metrics.Alert, missing []string) (text []byte) {
	for _, a := range alerts {
		text = appendJSON(text, a)
	}
	if len(missing) > 0 {
		text = appendJSON(text, notes{Missing: missing})
	}
	return text
}

// notes are the last line of an answer in JSON, if there are any.
type notes struct {
	Missing  []string `json:"missing,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}

func appendJSON[T metrics.Alert | notes | sample](text []byte, line T) []byte {
	encoded, _ := json.Marshal(line) // they have only strings and times
	return append(append(text, encoded...), '\n')
}
