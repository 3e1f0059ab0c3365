package metrics

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/metrics/history"
)

// serve starts a task's port.
func serve(t *testing.T, handler http.HandlerFunc) int {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.Listener.Addr().(*net.TCPAddr).Port
}

func answering(t *testing.T, text string) int {
	return serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, text) })
}

func testScraper(s Settings) *scraper { return newScraper(s.withDefaults(), "n1", "127.0.0.1") }

func seriesOf(r *scrape) (lines []string) {
	for _, s := range flatten(r.list()) {
		lines = append(lines, fmt.Sprint(s.Labels, " ", s.Value))
	}
	return lines
}

const hostile = `good{job="other",node="n9",task="7",empty=""} 1 12345
good{job="other",node="n9",task="7"} 2
dc_node_up{node="n2"} 0
up 5
own{instance="db"} 4
# TYPE dc histogram
dc_count 1
twice{job="a",exported_job="b"} 1
private{__address__="x"} 1
escape{text="` + "\x1b" + `[2J"} 1
# TYPE took summary
took{quantile="0.5"} 3
took_sum 6
took_count 2
`

func TestTaskCannotForgeSeries(t *testing.T) {
	text := hostile + `long{text="` + strings.Repeat("x", MaxSeriesBytes) + "\"} 1\n"
	result := testScraper(Settings{}).scrapeAll(t.Context(), []Task{{Job: "web", Index: 3, Port: answering(t, text)}})
	want := []string{
		`{__name__="up", instance="web/3", job="web", node="n1", task="3"} 1`,
		`{__name__="good", exported_job="other", exported_node="n9", exported_task="7", ` +
			`instance="web/3", job="web", node="n1", task="3"} 1`,
		`{__name__="own", instance="db", job="web", node="n1", task="3"} 4`,
		`{__name__="took", instance="web/3", job="web", node="n1", quantile="0.5", task="3"} 3`,
		`{__name__="took_sum", instance="web/3", job="web", node="n1", task="3"} 6`,
		`{__name__="took_count", instance="web/3", job="web", node="n1", task="3"} 2`,
	}
	if diff := cmp.Diff(seriesOf(result), want); diff != "" {
		t.Error(diff)
	}
	if notes := result.notes["web"]; len(notes) != 1 || !strings.Contains(notes[0], "series that are refused") {
		t.Errorf("notes: %q", notes)
	}
}

func TestPagesThatExportersWriteAreScraped(t *testing.T) {
	for text, want := range map[string]string{
		"a 1\nb 2":                 "a 1, b 2",
		"# TYPE a counter\na 1 \n": "a 1",
		"# HELP a x\n# HELP a \\q\n# TYPE a gauge\na 1\n# TYPE a gauge\na{x=\"y\",} 2\n": `a 1, a{x="y"} 2`,
		"{\"a.b\",\"c.d\"=\"e\"} 1\n":                             `a.b{"c.d"="e"} 1`,
		"\ufeff# TYPE a gauge\r\na 1\r\n":                         "a 1",
		"  a 1\n\tb{x=\"y\"} 2\n":                                 `a 1, b{x="y"} 2`,
		"# TYPE a GAUGE\na 1\n":                                   "a 1",
		"# TYPE a counter\na_total 1 1.5 # {id=\"x\"} 1\n# EOF\n": "a_total 1",
		"a 1\n{\"\x1b\"} 1\nb{\"\x1b\"=\"c\"} 1\n":                "a 1",

		"h_bucket{le=\"1\"} 1\nh_bucket{le=\"+Inf\"} 2.5\nh_sum 3\nh_count 2.5\n# TYPE h histogram\nh_max 4\n": `` +
			`h_bucket{le="1"} 1, h_bucket{le="+Inf"} 2.5, h_sum 3, h_count 2.5, h_max 4`,
		"# TYPE s summary\ns{quantile=\"1\"} 1\ns{quantile=\"1.0\"} 7\ns_sum 2\ns_count 3\n": `` +
			`s{quantile="1"} 1, s_sum 2, s_count 3`,
	} {
		result := testScraper(Settings{}).scrapeAll(t.Context(), []Task{{Job: "web", Port: answering(t, text)}})
		var got []string
		for _, s := range flatten(result.families.sorted()) {
			own := labels.NewBuilder(s.Labels).Del(model.MetricNameLabel, jobLabel, nodeLabel, taskLabel).
				Del(instanceLabel).Labels()
			name := s.Labels.Get(model.MetricNameLabel) + strings.TrimSuffix(own.String(), "{}")
			got = append(got, fmt.Sprint(name, " ", s.Value))
		}
		if strings.Join(got, ", ") != want || len(result.families.text()) == 0 {
			t.Errorf("%q: got %q and the notes %q, want %s", text, got, result.notes, want)
		}
	}
}

func TestABucketIsOneSeriesInBothSpellings(t *testing.T) {
	var stored []*history.Series
	for _, s := range [][3]string{
		{"g", "le", "1"},
		{"h_bucket", "le", "+Inf"},
		{"h_bucket", "le", "1"},
		{"h_bucket", "le", "1.0"},
		{"s", "quantile", "0.5"},
		{"s", "quantile", "1"},
	} {
		l := labels.FromStrings(model.MetricNameLabel, s[0], s[1], s[2])
		stored = append(stored, &history.Series{Labels: l, Chunks: [][]byte{nil}})
	}
	got := ""
	for _, s := range respellBounds(stored) {
		got += fmt.Sprintf("%s%s:%d ", s.Labels.Get("le"), s.Labels.Get("quantile"), len(s.Chunks))
	}
	if want := "1:1 +Inf:1 1.0:2 0.5:1 1.0:1 "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestABoundMatchesInBothSpellings(t *testing.T) {
	for selector, want := range map[string]string{
		`{le="1"}`: "1 1.0", `{le="1.0"}`: "1 1.0", `{le!="1"}`: "0.5 10.0 +Inf", `{le=~"1|0\\.5"}`: "0.5 1 1.0",
		`{le="+Inf"}`: "+Inf", `{quantile="10"}`: "10.0", `{other="1"}`: "1", `{le=~"1.*"}`: "1 1.0 10.0",
	} {
		matchers, err := newParser().ParseMetricSelector(selector)
		if err != nil {
			t.Fatal(err)
		}
		m := matchBothSpellings(matchers)[0]
		got := slices.DeleteFunc(strings.Fields("0.5 1 1.0 10.0 +Inf"), func(v string) bool { return !m.Matches(v) })
		if strings.Join(got, " ") != want {
			t.Errorf("%s matches %q, want %s", selector, got, want)
		}
	}
}

func TestTasksThatCannotBeScrapedAreNotUp(t *testing.T) {
	var followed atomic.Bool
	elsewhere := serve(t, func(http.ResponseWriter, *http.Request) { followed.Store(true) })
	for name, port := range map[string]int{
		"a redirect": serve(t, func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, fmt.Sprintf("http://127.0.0.1:%d/metrics", elsewhere), http.StatusFound)
		}),
		"an error":  serve(t, http.NotFound),
		"no format": answering(t, "<html>\x1b"),
		"too much":  answering(t, strings.Repeat("# comment\n", MaxScrapeBytes/10+1)),
		"no answer": serve(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }),
	} {
		result := testScraper(Settings{Interval: time.Second}).scrapeAll(t.Context(), []Task{{Job: "web", Port: port}})
		got, notes := seriesOf(result), result.notes["web"]
		if len(got) != 1 || !strings.HasSuffix(got[0], "} 0") || len(notes) != 1 || strings.Contains(notes[0], "\x1b") {
			t.Errorf("%s: %v, %q", name, got, notes)
		}
	}
	if followed.Load() {
		t.Error("the redirect was followed")
	}
}

func TestScrapesKeepToTheLimits(t *testing.T) {
	port := answering(t, "a 1\nb 1\nc 1\n")
	tasks := []Task{
		{Job: "big", Port: port}, {Job: "big", Index: 1, Port: port}, {Job: "small", Port: port}, {Job: "none"},
	}
	result := testScraper(Settings{MaxJobSeries: 4}).scrapeAll(t.Context(), tasks)
	if diff := cmp.Diff(result.dropped, map[string]int{"big": 2}); diff != "" || len(seriesOf(result)) != 3+4+3 {
		t.Errorf("%s in %q", diff, seriesOf(result))
	}
}

func TestTasksThatHangDoNotKeepAnotherDown(t *testing.T) {
	hanging := serve(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	s := testScraper(Settings{Interval: time.Second})
	s.failed = map[uint64]bool{}
	var tasks []Task
	for fence := range uint64(MaxScrapes + 1) {
		tasks, s.failed[fence] = append(tasks, Task{Job: "web", Fence: fence, Port: hanging}), true
	}
	tasks[MaxScrapes].Port = answering(t, "a 1\n")
	for round := 0; s.failed[MaxScrapes]; round++ {
		if round == 30 {
			t.Fatal("the last task is never scraped")
		}
		s.scrapeAll(t.Context(), tasks)
	}
}

func FuzzScrape(f *testing.F) {
	f.Add([]byte(hostile))
	f.Add([]byte("# TYPE h histogram\nh_bucket{le=\"1\"} 1\nh_bucket{le=\"+Inf\"} 2\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		s := testScraper(Settings{})
		result := s.scrapeAll(t.Context(), nil)
		s.add(result, Task{Job: "web"}, text, nil)
		for _, sample := range flatten(result.families.sorted()) {
			l := sample.Labels
			if reserved(l.Get(model.MetricNameLabel)) || l.Get(jobLabel) != "web" || l.Get(nodeLabel) != "n1" {
				t.Errorf("%s was accepted", l)
			}
		}
		if shown := result.families.text(); strings.Contains(string(shown), "\x1b") {
			t.Errorf("the file has an escape: %q", shown)
		}
	})
}

func TestAScrapeUsesTheSpecsPathAndFollowsRedirectsWithinTheTask(t *testing.T) {
	port := serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.RequestURI() {
		case "/metrics":
			http.Redirect(w, r, "http://"+r.Host+"/metrics/", http.StatusTemporaryRedirect)
		case "/loop":
			http.Redirect(w, r, "/loop", http.StatusFound)
		case "/tls":
			http.Redirect(w, r, "https://"+r.Host+"/metrics/", http.StatusFound)
		case "/metrics/", "/v1/metrics?format=prometheus":
			_, _ = io.WriteString(w, "orders_total 42\n")
		default:
			http.NotFound(w, r)
		}
	})
	for path, note := range map[string]string{
		"": "", "/v1/metrics?format=prometheus": "", "/loop": "redirects", "/tls": "own address", "/other": "404",
	} {
		result := testScraper(Settings{}).scrapeAll(t.Context(), []Task{{Job: "web", Port: port, Path: path}})
		notes, up := strings.Join(result.notes["web"], ""), len(seriesOf(result)) == 2
		if up != (note == "") || !strings.Contains(notes, note) {
			t.Errorf("the path %q gives %v, and the note %q", path, seriesOf(result), notes)
		}
	}
}
