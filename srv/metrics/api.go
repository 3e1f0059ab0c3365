package metrics

import (
	"context"
	"time"
)

// A Reader answers questions about the whole cluster. Every user may read all metrics and alerts.
//
// The series that a page is likely to plot, each with the label node:
//
//	dc_node_cpu_seconds_total, dc_node_cpus                     busy time of the machine, and its cores
//	dc_node_memory_used_bytes, dc_node_memory_bytes
//	dc_node_disk_free_bytes, dc_node_disk_bytes                 the filesystem of the node's directory
//	dc_node_network_receive_bytes_total, dc_node_network_transmit_bytes_total
//	dc_job_cpu_seconds_total, dc_job_memory_bytes, dc_job_running_tasks      also job
//	dc_task_cpu_seconds_total, dc_task_memory_bytes                          also job and task
type Reader interface {
	// Query evaluates a PromQL expression. A malformed one is dc.Invalid, and the error has the position.
	Query(ctx context.Context, q Query) (Result, error)
	// Alerts returns what is wrong now, the most severe first, and the names of the nodes that did not answer.
	// It needs no quorum.
	Alerts(ctx context.Context) (alerts []Alert, missing []string, err error)
}

// A Query is a PromQL expression and the times at which to evaluate it.
type Query struct {
	Expr string
	// Start is the first time of a range query. If it is zero, the expression is evaluated once, at End.
	Start time.Time
	// End is the last time. Zero means now.
	End time.Time
	// Step is the distance between the times of a range query. Zero chooses one that gives about 250 points.
	Step time.Duration
	// Lookback is how old the sample of a series may be at each time. Zero means five minutes.
	Lookback time.Duration
}

// A Result is the answer to a [Query].
type Result struct {
	Type     string // "vector", "matrix", "scalar" or "string"
	Series   []Series
	Text     string   // the value of a result of type "string"
	Missing  []string // the names of the nodes that did not answer
	Warnings []string // of the PromQL engine
}

// A Series is the points of one set of labels, oldest first. The metric's name is the label "__name__".
type Series struct {
	Labels map[string]string
	Points []Point
}

// A Point is a value at a time. The value can be NaN or infinite, which JSON has no number for.
type Point struct {
	Millis int64 // since the Unix epoch
	Value  float64
}

// A Severity says how urgent an [Alert] is.
type Severity string

// The severities.
const (
	Critical Severity = "critical" // requests fail, or data is at risk
	Warning  Severity = "warning"  // the cluster works, but needs attention
)

// An Alert is one thing that is wrong now.
type Alert struct {
	Severity Severity `json:"severity"`
	Name     string   `json:"name"`    // the kind of alert, such as "node-down"
	Subject  string   `json:"subject"` // the node, group or job that it is about
	Problem  string   `json:"problem"` // what is wrong
	Action   string   `json:"action"`  // what to do
	// Rule is set if the alert is not built in. Its severity can then be any word.
	Rule *RuleAlert `json:"rule,omitempty"`
}

// A RuleAlert is what a rule says about its alert.
type RuleAlert struct {
	File        string            `json:"file"` // in /dc/metrics/rules
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations,omitempty"`
	Since       time.Time         `json:"since"` // it has been firing
}
