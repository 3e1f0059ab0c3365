package metrics

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/metrics/history"
	"missingos/srv/tree"
	"missingos/tests/need"
)

// memoryFiles is /dc/data.
type memoryFiles struct {
	mu    sync.Mutex
	files map[string][]byte
}

func (m *memoryFiles) List(_ context.Context, dir string) (entries []file.Entry, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, data := range m.files {
		if path.Dir(name) == dir {
			entries = append(entries, file.Entry{Name: path.Base(name), Attr: file.Attr{Size: int64(len(data))}})
		}
	}
	return entries, nil
}

func (m *memoryFiles) ReadAt(_ context.Context, name string, p []byte, off int64) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return copy(p, m.files[name][off:]), nil
}

func (m *memoryFiles) WriteAt(_ context.Context, name string, p []byte, off int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files[name] = append(m.files[name][:off], p...)
	return nil
}

func (m *memoryFiles) Remove(_ context.Context, name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.files, name)
	return nil
}

func (m *memoryFiles) Publish(_ context.Context, name, newName string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files[path.Join(path.Dir(name), newName)] = m.files[name]
	delete(m.files, name)
	return nil
}

var root = dc.WithPrincipal(context.Background(), dc.Principal{Node: 1, Via: &dc.Delegation{Believed: true}})

// withAlerting returns a service that has rules, and does not run yet.
func withAlerting(t *testing.T) *Service {
	s, _ := newService(t, Settings{}, func(cfg *Config) {
		files := &memoryFiles{files: map[string][]byte{}}
		cfg.Files, cfg.RuleStore = files, files
		cfg.Env.Ready, cfg.Env.Audit = func() error { return nil }, func(dc.AuditEvent) {}
		cfg.Env.Map = func() *dcpb.MetaMap {
			return &dcpb.MetaMap{Groups: []*dcpb.MetaMapGroup{{Id: uint64(dc.MetaGroup), Nodes: []uint64{1}}}}
		}
	})
	return s
}

// The ranges are no multiples of the interval, because Prometheus 2 and 3 differ about a sample at a range's start.
const comparedRules = `groups:
- name: shop
  rules:
  - record: shop:load:sum
    expr: sum without (shard) (load)
    labels: {source: rule}
  - record: shop:load:high
    expr: load > 5
  - alert: Loaded
    expr: load > 5
    for: 30s
    labels: {severity: critical, where: '{{ $labels.shard | toUpper }}'}
    annotations:
      summary: '{{ $labels.shard }} is at {{ $value | humanize }}'
      description: '{{ range query "load" | sortByLabel "shard" }}{{ .Labels.shard }}={{ .Value }} {{ end }}'
  - alert: Lingers
    expr: shop:load:sum > 10
    for: 10s
    keep_firing_for: 30s
    annotations: {summary: '{{ printf "%.1f" $value }} by {{ $labels.source }}'}
  - alert: Average
    expr: avg_over_time(shop:load:sum[35s]) > 9
    annotations: {summary: '{{ $value | humanizePercentage }}'}
  - alert: Gone
    expr: absent(load{shard="b"})
    for: 20s
  - alert: Several
    expr: count(ALERTS{alertstate="firing", alertname!="Several"}) > 2
  - alert: Scalar
    expr: scalar(count(load))
    annotations: {summary: '{{ $value }} shards'}
`

// A negative value means that the series is not there.
var comparedLoad = map[string][]float64{
	"a": {1, 1, 1, 1, 6, 7, 1, 6, 7, 8, 9, 2500, 9, 1, 1, 9, 1, 1, 1, 1, 1, 1, 6, 6, 6, 6, 6, 1, 1, 1},
	"b": {2, 2, 2, 2, 2, 2, 2, 6, 6, 6, 6, 6, 2, 2, 2, 2, 2, -1, -1, -1, -1, 2, 6, 6, 6, 6, -1, 2, 2, 2},
}

// object is a part of promtool's test file.
type object = map[string]any

// TestRulesGiveWhatPromtoolExpects makes the results of each round the expectations of `promtool test rules`.
func TestRulesGiveWhatPromtoolExpects(t *testing.T) {
	need.Program(t, "promtool")
	var alertTests, exprTests, input []object
	fired := map[string]bool{}
	names := []string{"Loaded", "Lingers", "Average", "Gone", "Several", "Scalar"}
	synctest.Test(t, func(t *testing.T) {
		s := withAlerting(t)
		load := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "load"}, []string{"shard"})
		s.env.Registry.MustRegister(load)
		if err := s.RuleFile("shop").Write(root, []byte(comparedRules), false); err != nil {
			t.Fatal(err)
		}
		for step := range comparedLoad["a"] {
			for shard, values := range comparedLoad {
				if load.WithLabelValues(shard).Set(values[step]); values[step] < 0 {
					load.DeleteLabelValues(shard)
				}
			}
			if step == 0 {
				run(t, s)
			} else {
				pass(time.Second)
			}
			pass(DefaultInterval - time.Second)
			at := (time.Duration(step) * DefaultInterval).String()
			alerts, _, err := s.Alerts(user)
			if err != nil {
				t.Fatal(err)
			}
			for _, name := range names {
				expected := []object{}
				for _, a := range alerts {
					if a.Name == name {
						fired[name] = true
						expected = append(expected,
							object{"exp_labels": a.Rule.Labels, "exp_annotations": a.Rule.Annotations})
					}
				}
				alertTests = append(alertTests, object{"eval_time": at, "alertname": name, "exp_alerts": expected})
			}
			for _, expr := range []string{
				"shop:load:sum", "shop:load:high", "ALERTS", "count_over_time(shop:load:high[65s])",
			} {
				exprTests = append(exprTests,
					object{"eval_time": at, "expr": expr, "exp_samples": samplesOf(t, s, expr)})
			}
		}
	})
	if len(fired) != len(names) {
		t.Errorf("only these have fired: %v", slices.Sorted(maps.Keys(fired)))
	}
	for shard, values := range comparedLoad {
		var words []string
		for _, v := range values {
			words = append(words, strings.Replace(FormatValue(v), "-1", "stale", 1))
		}
		input = append(input,
			object{"series": `load{node="n1",shard="` + shard + `"}`, "values": strings.Join(words, " ")})
	}
	promtoolTest(t, comparedRules,
		object{"interval": "10s", "input_series": input, "alert_rule_test": alertTests, "promql_expr_test": exprTests})
}

func samplesOf(t *testing.T, s *Service, expr string) (samples []object) {
	result, err := s.Query(user, Query{Expr: expr, End: time.Now().Truncate(DefaultInterval)})
	if err != nil {
		t.Fatal(err)
	}
	for _, series := range result.Series {
		samples = append(samples,
			object{"labels": labels.FromMap(series.Labels).String(), "value": series.Points[0].Value})
	}
	return samples
}

func promtoolTest(t *testing.T, rules string, test object) {
	dir := t.TempDir()
	text, err := json.Marshal(object{
		"rule_files": []string{"rules.yml"}, "evaluation_interval": "10s", "tests": []object{test},
	})
	err = errors.Join(err, os.WriteFile(filepath.Join(dir, "test.yml"), text, 0o600),
		os.WriteFile(filepath.Join(dir, "rules.yml"), []byte(rules), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("promtool", "test", "rules", filepath.Join(dir, "test.yml")).CombinedOutput()
	if err != nil {
		t.Errorf("promtool's results (got) differ from ours (exp): %v\n%s", err, out)
	}
}

func TestAGroupKeepsItsIntervalAndItsSeriesEndWithIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withAlerting(t)
		const text = `groups:
- {name: slow, interval: 1m, labels: {job: j}, rules: [{record: 'a:b', expr: time() % 3600}]}
- {name: late, query_offset: 1h,
  rules: [{alert: Late, expr: vector(time() % 86400), annotations: {summary: '{{$value}}'}}]}`
		if err := s.RuleFile("f").Write(user, []byte(text), false); err != nil {
			t.Fatal(err)
		}
		run(t, s)
		pass(2*time.Minute + 29*time.Second)
		if got := valuesOf(t, s, Query{Expr: `{__name__="a:b",job="j"}[10m]`}); got != "0 60 120" {
			t.Errorf("the samples are %s", got)
		}
		alerts, _, _ := s.Alerts(user)
		if len(alerts) != 1 || alerts[0].Problem != "82940" || alerts[0].Subject != "owner=1000" {
			t.Errorf("the alerts are %v", alerts)
		}
		pass(DefaultBlockSpan)
		if got := valuesOf(t, s, Query{Expr: `count_over_time(a:b[1h])`}); got != "33" {
			t.Errorf("there are %s samples in a block and the head", got)
		}
		if err := s.RuleFile("f").Remove(user); err != nil {
			t.Fatal(err)
		}
		pass(DefaultInterval)
		if alerts, _, _ := s.Alerts(user); len(alerts) > 0 || valuesOf(t, s, Query{Expr: "a:b or ALERTS"}) != "" {
			t.Errorf("the file is gone, and its series or %v are not", alerts)
		}
		pass(DefaultRetention / 100)
		if len(s.recorded.store.Blocks()) != 2 {
			t.Errorf("without rules, the blocks are %v", s.recorded.store.Blocks())
		}
	})
}

func TestARuleThatFailsIsAnAlertAndEndsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withAlerting(t)
		load := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "load"}, []string{"shard"})
		s.env.Registry.MustRegister(load)
		load.WithLabelValues("a").Set(1)
		text := "groups:\n- name: g\n  limit: 1\n  rules:\n  - {alert: A, expr: load}\n"
		if err := s.RuleFile("f").Write(root, []byte(text), false); err != nil {
			t.Fatal(err)
		}
		run(t, s)
		pass(time.Minute)
		load.WithLabelValues("b").Set(1)
		pass(time.Minute)
		alerts, _, _ := s.Alerts(user)
		if len(alerts) != 2 || alerts[0].Name != "A" || alerts[1].Name != "rule-failing" || alerts[1].Subject != "f" ||
			alerts[1].Problem != "line 5: A: its 2 results exceed the limit of 1" {
			t.Errorf("the alerts are %v", alerts)
		}
		costly := "groups: [{name: g, rules: [{alert: A, expr: 'max_over_time(up[1y:1ms])'}]}]"
		if err := s.RuleFile("f").Write(root, []byte(costly), false); !errors.Is(err, dc.Invalid) {
			t.Errorf("a rule beyond the limits of a query: %v", err)
		}
	})
}

// firingRules returns the files and severities of the alerts of that name.
func firingRules(s *Service, name string) string {
	var found []string
	alerts, _, _ := s.Alerts(user)
	for _, a := range alerts {
		if a.Name == name {
			found = append(found, a.Rule.File+" "+string(a.Severity))
		}
	}
	return strings.Join(found, ", ")
}

func writeRules(t *testing.T, s *Service, who context.Context, name, rules string) {
	t.Helper()
	if err := s.RuleFile(name).Write(who, []byte("groups: [{name: g, rules: ["+rules+"]}]"), false); err != nil {
		t.Fatal(err)
	}
}

func TestAnAlertOutlastsTheRemovalOfARuleWithItsName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withAlerting(t)
		const critical = "{alert: A, expr: vector(1), for: 1m, labels: {severity: critical}}"
		writeRules(t, s, root, "f", "{alert: A, expr: vector(1)}, "+critical)
		run(t, s)
		pass(2 * time.Minute)
		writeRules(t, s, root, "f", critical)
		if pass(2 * DefaultInterval); firingRules(s, "A") != "f critical" {
			t.Errorf("the alerts are %q", firingRules(s, "A"))
		}
	})
}

func TestAFailingRecordingRuleKeepsOnlyAlertsThatSelectIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withAlerting(t)
		const alerts = `{alert: Selects, expr: 'a:b'}, {alert: Unrelated, expr: 'data:bytes'}, `
		writeRules(t, s, user, "u", "{record: 'a:b', expr: vector(1)}")
		writeRules(t, s, root, "f", alerts+"{record: 'data:bytes', expr: vector(1)}")
		run(t, s)
		pass(time.Minute)
		if firingRules(s, "Selects") == "" || firingRules(s, "Unrelated") == "" {
			t.Fatal("the alerts do not fire")
		}
		const twice = `vector(1) or label_replace(vector(1), "l", "x", "", "")`
		writeRules(t, s, user, "u", "{record: 'a:b', expr: '"+twice+"', labels: {l: same}}")
		writeRules(t, s, root, "f", alerts)
		pass(10 * time.Minute)
		if a, b := firingRules(s, "Selects"), firingRules(s, "Unrelated"); a == "" || b != "" {
			t.Errorf("the alerts are %q and %q", a, b)
		}
	})
}

func TestAHiddenFileRunsOnceItIsRenamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withAlerting(t)
		const temporary = ".f.Xa81Bc" // as rsync names it
		writeRules(t, s, root, temporary, "{alert: A, expr: vector(1)}")
		run(t, s)
		if pass(time.Minute); firingRules(s, "A") != "" {
			t.Error("the hidden file runs")
		}
		err := s.RuleFile(temporary).Rename(root, "f", true)
		if pass(time.Minute); err != nil || firingRules(s, "A") != "f warning" {
			t.Errorf("the alerts are %q, %v", firingRules(s, "A"), err)
		}
		for _, name := range []string{".", "..", ".f.swp", "-f"} {
			if err := s.RuleFile(name).MayWrite(root); !errors.Is(err, dc.Invalid) {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

func TestABuiltInAlertEndsOnlyIfItsReporterCanTell(t *testing.T) {
	n1, n2 := tree.Member{ID: 1, Name: "n1"}, tree.Member{ID: 2, Name: "n2"}
	answer := func(n tree.Member, a *dcpb.MetricsAlert) tree.Answer[dcpb.MetricsAlertsReply] {
		reply := &dcpb.MetricsAlertsReply{Alerts: []*dcpb.MetricsAlert{a}}
		return tree.Answer[dcpb.MetricsAlertsReply]{Node: n, Reply: reply}
	}
	answers := []tree.Answer[dcpb.MetricsAlertsReply]{
		answer(n1, alert(Critical, "disk-full", "n1", "", "")), answer(n2, alert(Critical, "disk-full", "n2", "", "")),
	}
	found, _ := surveyOf(mergeAlerts("n1", answers, nil, nil), answers, nil)
	silent := []tree.Missing{{Node: n2, Err: dc.Unavailable}}
	if _, unknown := surveyOf(nil, nil, silent); unknown(found[0]) || !unknown(found[1]) {
		t.Error("while n2 is silent, exactly its own alert must stay")
	}
	if _, unknown := surveyOf([]Alert{{Name: alertNoQuorum}}, nil, nil); !unknown(found[0]) {
		t.Error("an alert ends while a group has no leader")
	}
}

func TestABuiltInAlertDoesNotEndWhenItsDelayStartsAgain(t *testing.T) {
	survey := func(o *observation) ([]*dcpb.AlertingAlert, func(*dcpb.AlertingAlert) bool) {
		reply := &dcpb.MetricsAlertsReply{Alerts: o.alerts, Pending: o.pending}
		answers := []tree.Answer[dcpb.MetricsAlertsReply]{{Node: tree.Member{ID: 1, Name: "n1"}, Reply: reply}}
		return surveyOf(mergeAlerts("n1", answers, nil, nil), answers, nil)
	}
	raised := func(delay time.Duration) *observation {
		o := &observation{}
		(&observer{since: map[alertKey]time.Time{}}).raise(o, delay, alert(Warning, "too-few-copies", "data/0", "", ""))
		return o
	}
	firing, _ := survey(raised(0))
	if found, unknown := survey(raised(settleTime)); len(found) > 0 || !unknown(firing[0]) {
		t.Errorf("during the delay, %v are found, or the alert that fired before ends", found)
	}
	if _, unknown := survey(&observation{}); unknown(firing[0]) {
		t.Error("the alert stays although its cause has gone")
	}
}

func TestOnlyNodesThatMayHaveSamplesMakeAnAnswerPartial(t *testing.T) {
	for selector, want := range map[string][2]bool{ // whether n2 may have some as a full member, and as a worker
		`dc_node_cpus`: {true, true}, `dc_node_cpus{node="n1"}`: {false, false},
		`dc_table_rows`: {true, false}, `node:cpus{node="n1"}`: {true, false},
	} {
		matchers, err := newParser().ParseMetricSelector(selector)
		sel := history.Selection{Matchers: matchers}
		if got := [2]bool{mayHave("n2", false, sel), mayHave("n2", true, sel)}; err != nil || got != want {
			t.Errorf("%s: got %v, %v, want %v", selector, got, err, want)
		}
	}
}

func TestThereAreNoRulesOrReceiversUntilTheUpgradeIsFinalized(t *testing.T) {
	s := withAlerting(t)
	s.env.Formats = dc.Formats{}.With(dc.Format014, func() error { return dc.Unsupported })
	if err := s.NotifyFile().Write(root, []byte("teams http://127.0.0.1:1"), true); !errors.Is(err, dc.Unsupported) {
		t.Errorf("a chat service beside 0.13: %v", err)
	}
	s.env.Format013 = func() error { return dc.Unsupported }
	for _, f := range []AlertingFile{s.RuleFile("f"), s.NotifyFile()} {
		if err := f.Write(root, nil, false); !errors.Is(err, dc.Unsupported) {
			t.Errorf("a write: %v", err)
		}
	}
	if files, err := s.RuleFiles(user, ""); len(files) > 0 || err != nil {
		t.Errorf("the files are %v, %v", files, err)
	}
	if _, err := s.NotifyFile().Read(user); !errors.Is(err, dc.Denied) {
		t.Errorf("a user reads the receivers: %v", err)
	}
}
