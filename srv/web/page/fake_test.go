package page

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/metrics"
	"missingos/srv/proc"
	"missingos/srv/trace"
)

// hostile would be markup, another matcher of PromQL, another word of a filter or another parameter of a URL.
const hostile = `<img src=x onerror=alert(1)><b>"} or x{a="\ user=0 &job=%41#'`

const traceID = "0123456789abcdef0123456789abcdef"

// fake is a cluster in which every text that a user can choose is hostile.
type fake struct {
	nodes, jobs int
	rules       *policy.Rules
	draining    bool // the last node drains instead of being down, and there are no alerts
	noQuorum    atomic.Bool
	statusCalls atomic.Int32

	mu      sync.Mutex
	exprs   []string
	logs    logs.Query
	filter  trace.Filter
	process proc.Filter
}

func (f *fake) sources() Sources {
	return Sources{
		Cluster: "c0ffee", Node: "n1", Version: "1.0", HasToken: true, Now: time.Now,
		Status: f.status, KnownStatus: f.knownStatus, Size: func() int { return f.nodes },
		Down: func(n dc.NodeID) bool { return n == 2 }, Rules: func() *policy.Rules { return f.rules },
		Jobs: fakeJobs{f}, Processes: f, Metrics: f, Logs: f, Traces: f, Storage: f,
	}
}

func (f *fake) quorum() error {
	if f.noQuorum.Load() {
		return context.DeadlineExceeded
	}
	return nil
}

func (f *fake) status(context.Context) (*dcpb.MetaStatusReply, error) {
	f.statusCalls.Add(1)
	r := &dcpb.MetaStatusReply{
		Nodes:  []*dcpb.AdminNode{{Name: "gone", State: "removed"}},
		Groups: []*dcpb.AdminGroup{{Leader: 1}, {Leader: 1, Replicas: []*dcpb.AdminReplica{{Health: "down"}}}},
	}
	for i := 1; i <= f.nodes; i++ {
		r.Nodes = append(r.Nodes, &dcpb.AdminNode{
			Id: uint64(i), Name: fmt.Sprint("n", i), State: "up", Address: fmt.Sprintf("10.0.%d.%d:7770", i/250, i%250),
			Version: "1.0", FreeBytes: 300 * dc.GiB, TotalBytes: 900 * dc.GiB, Replicas: 6, Leaders: 2,
			Labels: map[string]string{"rack": fmt.Sprint("r", i/40)},
		})
	}
	r.Nodes[1].Labels["note"], r.Nodes[1].Notices = hostile, []string{hostile}
	r.Nodes[f.nodes].State = "down"
	if f.draining {
		r.Nodes[f.nodes].State = "draining"
	}
	return r, f.quorum()
}

func (f *fake) knownStatus() *dcpb.AdminStatusReply {
	return &dcpb.AdminStatusReply{Nodes: []*dcpb.AdminNode{
		{Id: 1, Name: "n1", State: "up"}, {Id: 2, Name: "n2", State: "unknown"}, {Id: 3, Name: "n3", State: "unknown"},
	}}
}

func (f *fake) missing() (names []string) {
	for i := f.nodes; i > f.nodes-1-f.nodes/100; i-- {
		names = append(names, fmt.Sprint("n", i))
	}
	return names
}

type fakeJobs struct{ *fake }

func (f fakeJobs) List(_ context.Context, after string, limit int) (jobs []*work.Job, _ error) {
	for i := 0; i < f.jobs && len(jobs) < limit; i++ {
		name := fmt.Sprintf("job-%05d", i)
		if i == 0 {
			name = hostile
		}
		if name > after {
			jobs = append(jobs, &work.Job{
				Name: name, Count: 3, Running: 2, Placed: map[uint32]uint32{1: 2},
				SubmittedMs: time.Now().UnixMilli() - 1e7, Version: 2, Events: 1,
			})
		}
	}
	if i := slices.IndexFunc(jobs, func(j *work.Job) bool { return j.Name == "job-00002" }); i >= 0 {
		jobs[i].Health = &work.Health{Problem: "restart-loop", Detail: hostile}
	}
	return jobs, f.quorum()
}

func (f fakeJobs) Named(ctx context.Context, name string) (*work.Job, error) {
	jobs, err := f.List(ctx, "", f.jobs)
	if i := slices.IndexFunc(jobs, func(j *work.Job) bool { return j.Name == name }); i >= 0 {
		return jobs[i], err
	}
	return nil, dc.NotFound
}

func (fakeJobs) Tasks(_ context.Context, id uint64, from uint32, limit int) ([]*work.Task, map[uint64]string, error) {
	started := time.Now().Add(-time.Hour).UnixMilli()
	tasks := []*work.Task{
		{Index: 0, State: work.Task_SUCCEEDED, Node: 1, Attempt: 1, StartedMs: started, EndedMs: started + 1500},
		{Index: 1, State: work.Task_RUNNING, Node: 1, Attempt: 2, StartedMs: started, Reason: hostile},
		{Index: 2},
	}
	tasks[1].Programs = []*work.Program{
		{Name: "migrate", State: work.Program_SUCCEEDED},
		{Name: hostile, Sidecar: true, State: work.Program_RESTARTING, Restarts: 3, Reason: hostile},
	}
	return tasks[min(from, 3):], map[uint64]string{1: "n1"}, nil
}

func (fakeJobs) Versions(_ context.Context, _ uint64, number uint32) ([]*work.Version, error) {
	if number == 0 {
		return []*work.Version{{Number: 1}, {Number: 2}}, nil
	}
	return []*work.Version{{Number: number, Spec: fmt.Appendln(nil, hostile, number)}}, nil
}

func (fakeJobs) Events(_ context.Context, _, from uint64) ([]*work.Events, map[uint64]string, error) {
	batches := []*work.Events{{Number: 1, AtMs: time.Now().Truncate(time.Hour).UnixMilli(), Events: []*work.Event{
		{What: "halted", Task: -1, Detail: hostile},
		{What: "placed", Task: 1, Node: 1},
		{What: "exited", Task: 1, Node: 1, Detail: "exit 1: " + hostile},
	}}}
	return batches[min(from-1, 1):], map[uint64]string{1: "n1"}, nil
}

func (fakeJobs) Why(context.Context, uint64) (string, error) { return hostile + "\n", nil }

func (f *fake) List(_ context.Context, filter proc.Filter, each func([]proc.Process) error) ([]string, error) {
	f.mu.Lock()
	f.process = filter
	f.mu.Unlock()
	return f.missing(), each([]proc.Process{
		{Node: "n1", PID: 1, User: "root", State: "S", RSSBytes: 9 << 20, Command: "/sbin/init"},
		{Node: "n1", PID: 7, User: "ada", Job: hostile, Task: new(uint32(0)), State: "R", CPU: 93, Command: hostile},
	})
}

func (f *fake) Query(_ context.Context, q metrics.Query) (metrics.Result, error) {
	f.mu.Lock()
	f.exprs = append(f.exprs, q.Expr)
	f.mu.Unlock()
	if strings.HasPrefix(q.Expr, "{__name__") {
		return f.stored(q.Expr), nil
	}
	switch q.Expr {
	case "(":
		return metrics.Result{}, dc.Errorf(dc.Invalid, "", "", "1:2: unclosed left parenthesis")
	case "none":
		return metrics.Result{}, nil
	}
	if q.Start.IsZero() {
		point := []metrics.Point{{Value: 1}}
		return metrics.Result{Series: []metrics.Series{
			{Points: point}, {Labels: map[string]string{"job": hostile}, Points: point},
		}}, nil
	}
	var r metrics.Result
	for i := 1; i <= min(f.nodes, 50); i++ {
		n := fmt.Sprint(i)
		s := metrics.Series{Labels: map[string]string{"node": "n" + n, "job": hostile, "task": n}}
		for t := q.Start; !t.After(q.End); t = t.Add(q.Step) {
			value := float64(i)/5 + math.Sin(float64(t.Unix())/50)/9
			s.Points = append(s.Points, metrics.Point{Millis: t.UnixMilli(), Value: value})
		}
		s.Points[1].Value, s.Points[2].Value = math.NaN(), math.Inf(1)
		r.Series = append(r.Series, s)
	}
	return r, nil
}

func (f *fake) Alerts(context.Context) ([]metrics.Alert, []string, error) {
	if f.draining {
		return nil, f.missing(), nil
	}
	return []metrics.Alert{
		{Severity: metrics.Critical, Name: "node-down", Subject: "n3", Problem: "it is silent", Action: "start it"},
		{Severity: metrics.Critical, Name: "node-down", Subject: "n4", Problem: "it is silent", Action: "start it"},
		{Severity: metrics.Warning, Name: "restart-loop", Subject: hostile, Problem: hostile, Action: hostile},
	}, f.missing(), nil
}

func isRoot(ctx context.Context) bool {
	who, ok := dc.PrincipalOf(ctx)
	return ok && who.UID == 0
}

func (f *fake) Search(ctx context.Context, q logs.Query) (r logs.Result, _ error) {
	f.mu.Lock()
	f.logs = q
	f.mu.Unlock()
	if isRoot(ctx) {
		r.Records = []logs.Record{
			{Time: time.Now(), Node: "n1", Source: "dcd", Level: logs.Warn, Message: "the older line"},
			{Time: time.Now(), Node: "n1", Source: "job:" + hostile, Level: logs.Info, Job: hostile, Message: hostile},
		}
	}
	return r, nil
}

func (f *fake) Slow(ctx context.Context, filter trace.Filter) (ops []trace.Op, _ []string, _ error) {
	f.mu.Lock()
	f.filter = filter
	f.mu.Unlock()
	if isRoot(ctx) {
		ops = []trace.Op{
			{Node: "n1", Job: hostile, Op: "write", Path: "/dc/" + hostile, Result: "ok", Took: 2e9, ID: traceID},
			{Node: "n2", User: "ada", Command: hostile, Op: "open", Path: "/dc", Result: "EIO", ID: traceID},
		}
	}
	return ops, nil, nil
}

func (f *fake) Trace(ctx context.Context, id string) (*trace.Trace, error) {
	if !isRoot(ctx) || id != traceID {
		return nil, dc.Errorf(dc.NotFound, "", "", "there is no such trace")
	}
	now := time.Now()
	return &trace.Trace{ID: id, Spans: []trace.Span{
		{Node: "n1", Name: "mount", Detail: "write /dc/" + hostile, Start: now, Took: 4 * time.Millisecond},
		{Depth: 1, Node: "n2", Name: "leader", Start: now.Add(time.Millisecond), Took: 2 * time.Millisecond},
		{Depth: 2, Node: "n3", Name: "follower apply", Start: now.Add(time.Second), Took: time.Millisecond},
		{Depth: 2, Node: "n3", Name: hostile, Error: hostile, Start: now.Add(-time.Millisecond)},
	}}, nil
}

func (f *fake) TaskTrace(ctx context.Context, job string, _ uint32) (*trace.Trace, error) {
	if job != hostile {
		return nil, dc.NotFound
	}
	return f.Trace(ctx, traceID)
}
