package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"missingos/srv/dc/file"
	"missingos/srv/metrics"
	"missingos/srv/node"
)

// metricsMount reads /dc/metrics on one node.
type metricsMount struct {
	t    *testing.T
	root string
}

func (m metricsMount) file(name string) string {
	text, err := os.ReadFile(filepath.Join(m.root, name))
	if err != nil {
		return err.Error()
	}
	return string(text)
}

func (m metricsMount) ask(request string) (string, error) {
	f, err := os.OpenFile(filepath.Join(m.root, "metrics/query"), os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer f.Close()
	if _, err := f.WriteString(request); err != nil {
		return "", err
	}
	answer, err := io.ReadAll(f)
	return string(answer), err
}

// until waits until some text matches all patterns, each on a line of its own.
func (m metricsMount) until(read func() string, patterns ...string) {
	m.t.Helper()
	for deadline := time.Now().Add(2 * patience); ; time.Sleep(50 * time.Millisecond) {
		text := read()
		fails := func(pattern string) bool { return !regexp.MustCompile("(?m)" + pattern).MatchString(text) }
		at := slices.IndexFunc(patterns, fails)
		if at < 0 {
			return
		}
		if time.Now().After(deadline) {
			m.t.Fatalf("there is no %s in\n%s", patterns[at], text)
		}
	}
}

func (m metricsMount) waitFile(name string, patterns ...string) {
	m.t.Helper()
	m.until(func() string { return m.file(name) }, patterns...)
}

func (m metricsMount) waitQuery(request string, patterns ...string) {
	m.t.Helper()
	m.until(func() string { answer, err := m.ask(request); return fmt.Sprint(answer, err) }, patterns...)
}

// waitWell waits until there is no alert, except about the disk of the machine that runs the test.
func (m metricsMount) waitWell() {
	m.t.Helper()
	m.waitFile("metrics/alerts", `\A(warning disk-filling .*\n)*\z`)
}

func (m metricsMount) write(name, content string) {
	m.t.Helper()
	path := filepath.Join(m.root, name)
	err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o644))
	if err != nil {
		m.t.Fatal(err)
	}
}

func TestMetricsWhileNodesFail(t *testing.T) {
	t.Parallel()
	var ahead [4]atomic.Int64
	option, data := mounted(t)
	c := Start(t, 3, option, Configure(func(cfg *node.Config) {
		i := cfg.Dir[len(cfg.Dir)-1] - '0'
		cfg.Now = func() time.Time { return time.Now().Add(time.Duration(ahead[i].Load())).Round(0) }
		cfg.Trees.Metrics = metrics.Settings{Interval: 500 * time.Millisecond, BlockSpan: 2 * time.Second}
	}))
	on := func(i int) metricsMount { return metricsMount{t, filepath.Dir(data(i))} }
	m := on(1)
	m.write("kv/users/ada", "1")
	m.write("kv/escape \x1b/row", "1")
	m.write("data/file", strings.Repeat("x", 100_000))
	if err := os.MkdirAll(filepath.Join(m.root, "topics/orders/groups/g"), 0o755); err != nil {
		t.Fatal(err)
	}
	m.write("topics/orders/log", "a\nb\nc\n")
	m.waitFile("metrics/cluster", `^dc_table_rows\{group="kv/0",table="users"\} 1$`, `table="escape \\\\x1b"`,
		`^dc_topic_lag\{consumer_group="g",group="topic/0",topic="orders"\} 3$`, `^dc_node_up\{node="node3"\} 1$`,
		`^dc_node_blocks\{node="node2"\} [1-9]`, `^dc_blocks_unavailable\{group="data/0"\} 0$`)
	m.waitFile("metrics/nodes/node2", `^dc_node_memory_used_bytes\{node="node2"\} `, `^go_goroutines\{node="node2"\} `)
	m.waitFile("metrics/nodes/nosuch", "no such file")
	m.waitFile("metrics/jobs/nosuch", "no such file")
	m.waitWell()

	// A message that is delivered and not acknowledged still counts.
	take, err := os.Open(filepath.Join(m.root, "topics/orders/groups/g/take"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := take.Read(make([]byte, 100)); err != nil {
		t.Fatal(err)
	}
	m.write("topics/orders/log", "d\n")
	m.waitQuery("dc_topic_lag", `\} 4 `)
	m.waitFile("topics/orders/groups/g/lag", `^4$`)
	_ = take.Close()

	if _, err := m.ask("since=1m sum(dc_node_up"); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("a bad query: %v", err)
	}
	m.waitFile(".dc/errors", `query: 1:24: parse error: unclosed left parenthesis`)

	ahead[2].Store(int64(time.Hour))
	m.waitFile("metrics/alerts", `^warning clock-off node2: its clock is (1h|59m).* ahead of `)
	ahead[2].Store(0)

	gone := c.leaderOf(t, "kv/0")
	other, last := gone%3+1, (gone+1)%3+1
	m, name := on(last), fmt.Sprint("node", gone)
	m.waitQuery(`sum(dc_table_rows{table="users"})`, `^\{\} 1 `)
	before := time.Now().UTC().Add(time.Second).Format(time.RFC3339)
	m.until(func() string { // one copy is complete when the next has begun
		copies, _ := os.ReadDir(filepath.Join(data(last), file.JobsDir, "metrics", name))
		return fmt.Sprint(len(copies) >= 2)
	}, "true")
	c.Kill(gone)
	m.waitFile("metrics/alerts", "^critical node-down "+name+": .*dcctl node rm "+name,
		"^warning too-few-replicas kv/0: 2 of 3 ", "^warning too-few-copies data/0: ")
	m.waitFile("metrics/nodes/"+name, "^# no answer from "+name+"$")
	m.waitQuery("dc_node_up", `^dc_node_up\{node="`+name+`"\} 0 `, "^# no answer from "+name+"$")
	m.waitQuery(`count_over_time(dc_node_cpus{node="`+name+`"}[1h])`, `^\{node="`+name+`"\} [1-9]`) // from /dc/data
	m.waitQuery("count(dc_node_cpus)", `^\{\} 2 `)
	m.waitQuery(`sum(dc_table_rows{table="users"})`, `^\{\} 1 `)

	c.Kill(other)
	m.waitFile("metrics/alerts", "^critical no-quorum meta: ", "^critical no-quorum data/0: ",
		"^critical node-down "+name, fmt.Sprint("^critical node-down node", other))
	m.waitQuery("dc_node_cpus", fmt.Sprintf(`^dc_node_cpus\{node="node%d"\} `, last), "^# no answer from node. node.$")
	m.waitQuery(`dc_alerts{severity="critical"} > 0`, `^dc_alerts\{`)
	m.waitFile("metrics/cluster", fmt.Sprintf(`^dc_node_cpus\{node="node%d"\} `, last),
		"^# no answer from node. node.$")
	if names, err := os.ReadDir(filepath.Join(m.root, "metrics/nodes")); len(names) != 3 {
		t.Errorf("the nodes without a quorum: %v, %v", names, err)
	}

	c.Restart(gone)
	c.Restart(other)
	m.waitWell()
	m.waitQuery("until="+before+" count(last_over_time(dc_node_cpus[1h]))", `\A\{\} 3 .*\n<nil>\z`)
	m.waitQuery(`max_over_time(sum(dc_table_rows{table="users"})[30m:100ms])`, `\A\{\} 1 .*\n<nil>\z`)

	// Each node writes a copy of its history every 2 s. One that stops in the middle of that needs a quorum for it.
	c.Stop(last)
	c.Kill(gone)
	c.Kill(other)
}
