package linear

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"
)

// A leasedLoad reads rows all the time through three mounts, and changes them so seldom that they are leased.
type leasedLoad struct {
	t     *testing.T
	mount func(node int) string
	up    func(node int) bool
	rows  *History
}

var (
	leasedRows  = []string{"a", "b", "c/x", "c/y", "x", "y", "z/x", "z/y"}
	leasedReads = regexp.MustCompile(`(?m)^dc_kv_leased_reads_total\S* (\S+)`)
)

func (l *leasedLoad) table(node int) string {
	return filepath.Join(l.mount(node), "kv", fmt.Sprint("leased", os.Getpid()))
}

// run injects the faults one after the other. Before and after each, every node must answer reads from memory.
func (l *leasedLoad) run(faults ...func()) {
	l.rows = NewHistory()
	work, stop := context.WithCancel(l.t.Context())
	var clients sync.WaitGroup
	defer l.rows.Check(l.t, Rows, minRowAnswers)
	defer clients.Wait()
	defer stop()
	for i, key := range leasedRows {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(l.table(1), key)), 0o755); err != nil {
			l.t.Fatal(err)
		}
		l.do(1, 4*i, RowCall{Verb: Put, Key: key, Value: "0"})
		clients.Go(func() { l.write(work, 4*i, key) })
		for node := 1; node <= 3; node++ {
			clients.Go(func() {
				for pause(work, rand.N(50*time.Millisecond)) {
					l.do(node, 4*i+node, RowCall{Verb: Get, Key: key})
				}
			})
		}
	}
	for _, fault := range faults {
		l.awaitLeasedReads()
		fault()
	}
	l.t.Logf("the nodes have answered %v requests from memory since their last start", l.awaitLeasedReads())
}

func (l *leasedLoad) do(node, client int, c RowCall) {
	if l.up(node) {
		_, _ = do(l.t.Context(), l.rows, leasedTable{fileTable{l.table(node)}}, client, c)
	}
}

func (l *leasedLoad) write(work context.Context, client int, key string) {
	for i := 1; pause(work, time.Second+rand.N(2*time.Second)); i++ {
		verb := []Verb{Put, Put, Put, Add}[rand.N(4)]
		l.do(1+rand.N(3), client, RowCall{Verb: verb, Key: key, Value: strconv.Itoa(1000 * i)})
	}
}

// awaitLeasedReads waits until each node has answered more requests from memory, and returns their counts.
func (l *leasedLoad) awaitLeasedReads() (counts [3]float64) {
	deadline := time.Now().Add(2 * time.Minute)
	for i := range counts {
		for before := l.hits(i + 1); counts[i] < before+100; counts[i] = l.hits(i + 1) {
			if time.Now().After(deadline) {
				l.t.Fatalf("node %d does not read under leases", i+1)
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
	return counts
}

func (l *leasedLoad) hits(node int) (n float64) {
	text, _ := os.ReadFile(filepath.Join(l.mount(node), "metrics", "nodes", fmt.Sprint("n", node)))
	if m := leasedReads.FindSubmatch(text); m != nil {
		n, _ = strconv.ParseFloat(string(m[1]), 64)
	}
	return n
}

// A leasedTable also puts by a rename, which may come from another group.
type leasedTable struct{ fileTable }

func (t leasedTable) Do(ctx context.Context, c RowCall) (RowAnswer, error) {
	if c.Verb != Put || rand.N(2) == 0 {
		return t.fileTable.Do(ctx, c)
	}
	temporary := filepath.Join(t.dir, fmt.Sprint("new", rand.Int()))
	if os.WriteFile(temporary, []byte(c.Value), 0o644) != nil {
		return RowAnswer{}, errNothing
	}
	if err := os.Rename(temporary, filepath.Join(t.dir, c.Key)); err != nil {
		return RowAnswer{}, fmt.Errorf("%w: %w", errUnknown, err)
	}
	return RowAnswer{Done: true}, nil
}

// The long form also pauses the leader, kills a holder, and moves a range.
func TestLeasedReadsWhileAHolderIsPausedAndTheLeaderKilled(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	t.Parallel()
	d := startDaemons(t)
	l := &leasedLoad{t: t, mount: d.mount, up: func(node int) bool { return d.up[node-1].Load() }}
	hurt := func(how, heal string, afterLeader int) func() {
		return func() {
			node := (max(1, d.leader("kv/0"))+afterLeader-1)%3 + 1
			d.dcctl("local", how, strconv.Itoa(node))
			d.up[node-1].Store(how == "pause")
			time.Sleep(2500 * time.Millisecond)
			d.dcctl("local", heal, strconv.Itoa(node))
			d.up[node-1].Store(true)
		}
	}
	kv := func(verb string, args ...string) func() {
		return func() { d.dcctl(append([]string{"kv", verb, filepath.Base(l.table(1))}, args...)...) }
	}
	faults := []func(){hurt("pause", "resume", 1), hurt("kill", "start", 0)}
	if long() {
		faults = append(faults, kv("split", "m"), kv("spread"))
		for i := range 6 {
			faults = append(faults, kv("move", "m", fmt.Sprint("kv/", 1-i%2)),
				hurt("pause", "resume", i), hurt("kill", "start", i))
		}
	}
	l.run(faults...)
}
