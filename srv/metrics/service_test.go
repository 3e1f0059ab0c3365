package metrics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/tree"
	"missingos/storage"
	"missingos/storage/machine/kv"
)

// fakeNode is a cluster of the node n1, whose state a test sets.
type fakeNode struct {
	tree.Replicas
	local    *rpc.Local
	disk     tree.Disk
	replicas []tree.ReplicaStatus
	links    []*dcpb.AdminLink
	notices  []string
	tasks    atomic.Pointer[[]Task]
	group    replica.Replica
}

func (n *fakeNode) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return n.local, nil }
func (n *fakeNode) Members() []tree.Member                           { return []tree.Member{{ID: 1, Name: "n1"}} }

func (n *fakeNode) Named(name string) (tree.Member, bool)    { return n.Members()[0], name == "n1" }
func (n *fakeNode) Status() []tree.ReplicaStatus             { return n.replicas }
func (n *fakeNode) Local(dc.GroupID) (replica.Replica, bool) { return n.group, n.group != nil }

func (n *fakeNode) Member(id dc.NodeID) (tree.Member, bool) {
	return tree.Member{ID: id, Name: id.String()}, true
}

func (n *fakeNode) run(tasks ...Task) { n.tasks.Store(&tasks) }

func (n *fakeNode) running() []Task {
	if tasks := n.tasks.Load(); tasks != nil {
		return *tasks
	}
	return nil
}

var user = dc.WithPrincipal(context.Background(), dc.Principal{Node: 1, UID: 1000})

func newService(t *testing.T, settings Settings, configure ...func(*Config)) (*Service, *fakeNode) {
	n := &fakeNode{local: rpc.NewLocal(), disk: tree.Disk{Free: 100 << 30, Total: 200 << 30, Reserve: 10 << 30}}
	c := client.New(client.Config{Node: 1, Nodes: n})
	env := &tree.Env{
		Node: 1, Name: "n1", Address: "127.0.0.1:1", Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
		Registry: prometheus.NewRegistry(), Now: time.Now, ClockOffset: func() time.Duration { return 0 },
		Disk: func() tree.Disk { return n.disk }, Authorize: dc.Authorize, Client: c, Directory: n, Replicas: n,
		Fanout: &tree.Fanout{Self: 1, OnNode: c.OnNode, Members: n.Members},
		Links:  func() []*dcpb.AdminLink { return n.links }, Notices: func() []string { return n.notices },
		Map:         func() *dcpb.MetaMap { return nil },
		KnownStatus: func() *dcpb.AdminStatusReply { return &dcpb.AdminStatusReply{} },
	}
	cfg := Config{Settings: settings, Env: env, Tasks: n.running}
	for _, change := range configure {
		change(&cfg)
	}
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	s.Register(n.local)
	t.Cleanup(func() { _ = s.Close(t.Context()) })
	return s, n
}

// run samples until the test ends.
func run(t *testing.T, s *Service) {
	done := make(chan struct{})
	go func() { defer close(done); s.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	synctest.Wait()
}

// pass lets time go by, and returns when the service is idle.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func valuesOf(t *testing.T, s *Service, q Query) string {
	t.Helper()
	result, err := s.Query(user, q)
	if err != nil {
		t.Fatal(err)
	}
	var values []string
	for _, series := range result.Series {
		for _, p := range series.Points {
			values = append(values, FormatValue(p.Value))
		}
	}
	return strings.Join(values, " ")
}

func usingCPU(job string, index uint32, fence uint64) Task {
	began := time.Now()
	return Task{Job: job, Index: index, Fence: fence, Usage: func() *work.Usage {
		return &work.Usage{CpuMicros: time.Since(began).Microseconds(), MemoryBytes: 100, Processes: 1}
	}}
}

func TestJobTotalsOutliveTasksAndShortTasksLeaveNoSeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{})
		long := usingCPU("array", 0, 1)
		n.run(long)
		run(t, s)
		start := time.Now()
		for i := range uint32(3) {
			n.run(long, usingCPU("array", 1+i, uint64(2+i)))
			s.TaskBegan("array")
			pass(DefaultInterval)
		}
		n.run()
		pass(DefaultInterval)
		for expr, want := range map[string]string{
			"dc_job_cpu_seconds_total": "0 20 40 60 60", "dc_job_running_tasks": "1 2 2 2 0",
			"dc_job_task_starts_total": "0 1 2 3 3", "dc_task_cpu_seconds_total": "10 20 30",
		} {
			if got := valuesOf(t, s, Query{Expr: expr, Start: start, Step: DefaultInterval}); got != want {
				t.Errorf("%s is %s, want %s", expr, got, want)
			}
		}
		pass(jobLinger)
		if _, err := s.Job(user, "array"); !errors.Is(err, dc.NotFound) {
			t.Errorf("long after the job's end: %v", err)
		}
	})
}

func TestAJobCountsWhatItsTasksUseBetweenSamples(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{})
		sampled := usingCPU("array", 0, 1)
		n.run(sampled)
		run(t, s)
		pass(DefaultInterval + time.Second)
		n.run()
		s.TaskEnded(sampled, 11*time.Second)
		s.TaskEnded(Task{Job: "array", Fence: 2}, 2*time.Second)
		s.TaskEnded(Task{Job: "array", Fence: 3, Adopted: true}, time.Hour)
		pass(DefaultInterval)
		s.TaskEnded(sampled, 11*time.Second)
		pass(DefaultInterval)
		if got := valuesOf(t, s, Query{Expr: "dc_job_cpu_seconds_total"}); got != "13" {
			t.Errorf("the job has used %s s, want 13", got)
		}
	})
}

func TestDroppedSeriesAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{MaxJobSeries: 8})
		n.run(usingCPU("j", 0, 1), usingCPU("j", 1, 2))
		run(t, s)
		pass(2 * DefaultInterval)
		if got := valuesOf(t, s, Query{Expr: "dc_job_dropped_series or dc_metrics_dropped_series"}); got != "3 3" {
			t.Errorf("5 totals and 6 series of tasks, with room for 8: dropped %s", got)
		}
	})
}

// countedReplica counts readings.
type countedReplica struct {
	replica.Replica
	reads int
}

func (c *countedReplica) Local(fn func(storage.Reader) error) error {
	c.reads++
	return c.Replica.Local(fn)
}

func TestGroupIsReadOnlyWhenItHasChanged(t *testing.T) {
	s, n := newService(t, Settings{})
	memory := replica.NewMemory(5, replica.Kind{Machine: kv.New})
	defer memory.Close()
	group := &countedReplica{Replica: memory}
	n.group, n.replicas = group, []tree.ReplicaStatus{{Group: 5, Name: "kv/0", Kind: dc.KindKV, Leading: true}}
	for _, applied := range []dc.Index{7, 7, 7, 8, 8} {
		n.replicas[0].Applied = applied
		s.observer.observe(t.Context())
		s.observer.groups[5].restUntil = time.Time{} // a slow machine would make it rest
	}
	if group.reads != 2 {
		t.Errorf("%d readings", group.reads)
	}
}

func alertNames(t *testing.T, s *Service) (names []string) {
	t.Helper()
	pass(time.Second)
	alerts, _, err := s.Alerts(user)
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range alerts {
		if names = append(names, a.Name+" "+a.Subject); a.Problem == "" || a.Action == "" {
			t.Errorf("%+v is incomplete", a)
		}
	}
	return names
}

func TestAlertsOfOneNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{})
		expect := func(want ...string) {
			t.Helper()
			if diff := cmp.Diff(alertNames(t, s), want); diff != "" {
				t.Error(diff)
			}
		}
		expect()
		n.disk.Free = 15 << 30
		expect("disk-filling n1")
		n.disk.Free = 5 << 30
		n.notices = []string{"started from an old copy"}
		n.links = []*dcpb.AdminLink{{To: 2, State: dcpb.LinkUnreachable}, {To: 3, State: dcpb.LinkSlow}}
		expect("disk-full n1", "link-down n1->n2", "link-slow n1->n3", "node-copied n1")
		n.disk.Free, n.notices, n.links = 100<<30, nil, nil
		n.replicas = []tree.ReplicaStatus{
			{Name: "a", NoQuorumSince: time.Now()},
			{Name: "b", Rebuilding: true},
			{Name: "c", Leading: true, Differing: []dc.NodeID{3}},
		}
		expect("no-quorum a", "replica-damaged b@n1", "replica-damaged c@n3")
		n.replicas = []tree.ReplicaStatus{
			{Name: "d", Leading: true, Nodes: []dc.NodeID{1, 2}, VoterNodes: []dc.NodeID{1}},
		}
		expect() // a replica is catching up
		pass(settleTime)
		expect("too-few-replicas d")
	})
}

func TestAlertsOfBlocks(t *testing.T) {
	stores := func(last string) []*dcpb.DataStore {
		return []*dcpb.DataStore{{State: "up"}, {State: "up"}, {State: last, Blocks: 1, Known: true}}
	}
	coded := func(short uint64, spare ...uint64) *dcpb.DataCareReply {
		return &dcpb.DataCareReply{Stores: stores("dead"), Codes: []*dcpb.DataCodeStatus{{Short: short, Spare: spare}}}
	}
	copies := func(n uint32) []*dcpb.DataCopies { return []*dcpb.DataCopies{{Copies: n, Blocks: 1}} }
	for _, c := range []struct {
		health *dcpb.DataCareReply
		want   string
	}{
		{&dcpb.DataCareReply{Stores: stores("up"), Copies: copies(3)}, ""},
		{&dcpb.DataCareReply{Stores: stores("up"), Copies: copies(3), StalledMs: 700_000}, "repair-stalled"},
		{&dcpb.DataCareReply{Stores: stores("up")[:1], Copies: copies(1)}, ""},
		{&dcpb.DataCareReply{Stores: stores("dead"), Copies: copies(3)}, ""}, // repaired
		{&dcpb.DataCareReply{Stores: stores("dead"), Copies: copies(2)}, "too-few-copies"},
		{&dcpb.DataCareReply{Stores: stores("down"), Copies: copies(3), Lost: 1}, "blocks-unavailable too-few-copies"},
		{coded(0, 0, 0, 5), ""},
		{coded(0, 0, 1, 4), "too-few-pieces"},
		{coded(5, 0, 5, 0), "too-few-pieces code-needs-nodes"},
	} {
		o := &observation{}
		(&observer{since: map[alertKey]time.Time{}}).checkBlocks(o, "data/0", c.health, "")
		var names []string
		for _, a := range o.alerts {
			names = append(names, a.Name)
		}
		if got := strings.Join(names, " "); got != c.want {
			t.Errorf("%v: %q, want %q", c.health, got, c.want)
		}
	}
}

func TestAnUnfinishedRestoreIsNotTakenForTooFewCopies(t *testing.T) {
	health := &dcpb.DataCareReply{
		Stores: []*dcpb.DataStore{{State: "up"}, {State: "dead"}}, Copies: []*dcpb.DataCopies{{Blocks: 1}},
	}
	o, ob := &observation{}, &observer{since: map[alertKey]time.Time{}}
	ob.checkBlocks(o, "data/0", health, "cluster/000001")
	ob.checkBlocks(o, "data/1", health, "cluster/000001")
	if len(o.alerts) != 1 || o.alerts[0].Name != "restore-unfinished" || o.alerts[0].Subject != "000001" {
		t.Errorf("got %v, want only restore-unfinished 000001", o.alerts)
	}
}

func TestMergeAlerts(t *testing.T) {
	member := func(id dc.NodeID) tree.Member { return tree.Member{ID: id, Name: id.String()} }
	group := func(name string, nodes ...uint64) *dcpb.AdminGroup {
		g := &dcpb.AdminGroup{Name: name}
		for _, n := range nodes {
			g.Replicas = append(g.Replicas, &dcpb.AdminReplica{Node: n})
		}
		return g
	}
	reported := []*dcpb.MetricsAlert{
		nodeDown(1, "n1", "it has answered since"), nodeDown(2, "n2", "again"),
		{Severity: "warning", Name: "link-down", Subject: "n1->n2", UnlessSilent: 2},
	}
	for i := range MaxAlertsOfAKind + 5 {
		reported = append(reported, alert(Warning, "many", fmt.Sprint(i), "", ""))
	}
	alerts := mergeAlerts("n1",
		[]tree.Answer[dcpb.MetricsAlertsReply]{{Node: member(1), Reply: &dcpb.MetricsAlertsReply{Alerts: reported}}},
		[]tree.Missing{{Node: member(2), Err: dc.Unavailable}, {Node: member(3), Err: dc.Unsupported}},
		[]*dcpb.AdminGroup{group("safe", 1, 2, 3), group("lost", 2)})
	last := alerts[len(alerts)-1]
	if len(alerts) != 2+MaxAlertsOfAKind+1 || alerts[0].Subject != "lost" || alerts[1].Subject != "n2" ||
		last.Problem != "5 more are not listed" {
		t.Errorf("%d alerts: %v ... %v", len(alerts), alerts[:3], last)
	}
}

func TestQueriesThatAreRefused(t *testing.T) {
	now := time.Now()
	doubled := "up"
	for range 5 {
		doubled = `label_replace(` + doubled + `, "a", "$1$1", "a", "(.*)")`
	}
	for want, q := range map[string]Query{
		"1:5: parse error":      {Expr: "sum("},
		"before the start":      {Expr: "up", Start: now.Add(time.Hour)},
		"limit of 11000":        {Expr: "up", Start: now.Add(-time.Hour), Step: time.Millisecond},
		"at least 1ms":          {Expr: "up", Start: now, Step: time.Microsecond},
		"not a range vector":    {Expr: "up[1m]", Start: now},
		"limit of 8192 bytes":   {Expr: strings.Repeat("1+", MaxQueryBytes)},
		"1:15: the subquery":    {Expr: "max_over_time(vector(1)[1y:1ms])"},
		"1:29: the subquery":    {Expr: "max_over_time(max_over_time(vector(1)[1s:1ms])[1y:1h])"},
		"must be plain":         {Expr: "vector(1)[1y:1s/1000]"},
		"copied more than 16 t": {Expr: doubled},
	} {
		_, err := prepare(q, now, DefaultInterval)
		if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%.50s: got %v, want %q", q.Expr, err, want)
		}
	}
}

func TestHTTP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{})
		n.run(usingCPU("j", 0, 1))
		run(t, s)
		pass(2 * DefaultInterval) // it is 946684820 now
		mux := http.NewServeMux()
		for pattern, handler := range s.Handlers() {
			mux.Handle(pattern, handler)
		}
		get := func(ctx context.Context, path string) string {
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/api/v1/"+path, nil))
			return fmt.Sprint(w.Code, " ", w.Body)
		}
		const ok = `200 {"status":"success","data":`
		const series = `{"__name__":"dc_job_running_tasks","job":"j","node":"n1"}`
		for path, want := range map[string]string{
			"query?query=dc_job_running_tasks": ok + `{"resultType":"vector","result":[{"metric":` + series +
				`,"value":[946684820,"1"]}]}}`,
			"query?query=1/0&time=1.5": ok + `{"resultType":"scalar","result":[1.5,"+Inf"]}}`,
			"query?query='a'&time=1":   ok + `{"resultType":"string","result":[1,"a"]}}`,
			"query?query=nothing":      ok + `{"resultType":"vector","result":[]}}`,
			"query_range?query=sum(dc_job_cpu_seconds_total)&start=2000-01-01T00:00:10Z&end=946684820&step=10s": ok +
				`{"resultType":"matrix","result":[{"metric":{},"values":[[946684810,"10"],[946684820,"20"]]}]}}`,
			"series?match[]=dc_job_running_tasks&match[]=dc_job_running_tasks": ok + "[" + series + "]}",
			"series?match[]=dc_job_running_tasks&end=5":                        ok + "[]}",
			"labels?match[]=dc_job_running_tasks":                              ok + `["__name__","job","node"]}`,

			"query?query=dc_job_running_tasks&time=946684825&lookback_delta=1s": ok +
				`{"resultType":"vector","result":[]}}`,

			"metadata?metric=dc_job_running_tasks": ok + `{"dc_job_running_tasks":[{"type":"gauge","help":"Tasks of`,
			"status/buildinfo":                     ok + `{"version":"3.`,

			"labels?limit=1":      ok + `["__name__"],"warnings":["results trunc`,
			"label/job/values":    ok + `["j"]}`,
			"label/nosuch/values": ok + `[]}`,

			"query?query=sum(": `400 {"status":"error","errorType":"bad_data","error":"query: 1:5: `,

			"query?query=1&time=soon":                     `400 `,
			"query_range?query=1&start=1&end=2":           `400 `,
			"query_range?query=1&start=1&end=2&step=0":    `400 `,
			"query_range?query=1&start=0&end=1e99&step=1": `400 `,
			"series":                          `400 `,
			"query?query=-{node='n1',job=''}": `422 {"status":"error","errorType":"execution"`,
		} {
			if got := get(user, path); !strings.HasPrefix(got, want) {
				t.Errorf("%s:\n got %s\nwant %s", path, got, want)
			}
		}
		for _, path := range []string{"query?query=1", "labels"} {
			if got := get(t.Context(), path); !strings.HasPrefix(got, "403 ") {
				t.Errorf("%s without a principal: %s", path, got)
			}
		}
	})
}

func TestNodeThatStallsIsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newService(t, Settings{}) // it does not run, as if its disk hung while the history is opened
		s.env.Ready = func() error { return dc.Unavailable }
		result, err := s.Query(user, Query{Expr: "a or b or c or d or vector(1)"})
		if err != nil || len(result.Series) != 1 || fmt.Sprint(result.Missing) != "[n1]" {
			t.Errorf("got %+v, %v", result, err)
		}
	})
}

// Otherwise its staleness markers would hide the samples of the node that has taken over its groups.
func TestFirstSampleIsAtAMultipleOfTheInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newService(t, Settings{})
		pass(3 * time.Second)
		run(t, s)
		if got := valuesOf(t, s, Query{Expr: "timestamp(dc_metrics_series) % 10"}); got != "0" {
			t.Errorf("it is %s s late", got)
		}
	})
}

func TestJobsThatFillTheNodeAreAnAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newService(t, Settings{MaxSeries: 400})
		run(t, s)
		for i := range 70 {
			s.TaskBegan(fmt.Sprint("short", i))
		}
		pass(DefaultInterval)
		if got := fmt.Sprint(alertNames(t, s)); got != "[series-dropped n1]" {
			t.Errorf("alerts: %s", got)
		}
	})
}

func TestAdoptedTaskAddsOnlyNewTimeToItsJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{})
		task := usingCPU("web", 0, 1)
		task.Adopted = true
		pass(time.Hour)
		n.run(task)
		run(t, s)
		pass(DefaultInterval)
		for expr, want := range map[string]string{
			"dc_job_cpu_seconds_total": "10", "dc_task_cpu_seconds_total": "3610",
		} {
			if got := valuesOf(t, s, Query{Expr: expr}); got != want {
				t.Errorf("%s is %s, want %s", expr, got, want)
			}
		}
	})
}

func TestListedJobsAreFoundWithoutAsking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{})
		n.run(usingCPU("old", 0, 1))
		if _, err := s.JobNames(user); err != nil {
			t.Fatal(err)
		}
		s.TaskBegan("new")
		gatherings := 0
		s.env.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "probe"}, func() float64 {
			gatherings++
			return 0
		}))
		if err := s.FindJob(user, "old"); err != nil || gatherings != 0 {
			t.Errorf("a listed job: %v after %d gatherings", err, gatherings)
		}
		if err := s.FindJob(user, "new"); err != nil {
			t.Errorf("a job that began after the listing: %v", err)
		}
		n.run()
		pass(jobLinger + time.Second)
		if err := s.FindJob(user, "old"); !errors.Is(err, dc.NotFound) {
			t.Errorf("a job that has ended: %v", err)
		}
	})
}
