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
	"syscall"
	"testing"
	"time"

	"missingos/srv/node"
	"missingos/tests/cluster"
)

// A leasedLoad reads rows all the time through three mounts, and changes them so seldom that they are leased.
type leasedLoad struct {
	t     *testing.T
	mount func(node int) string
	up    func(node int) bool
	name  string // of a node, before its number
	rows  *History
}

// busyRow changes too often for read leases, so it is read under short leases.
const busyRow = "busy"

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
	l.do(1, 4*len(leasedRows), RowCall{Verb: Put, Key: busyRow, Value: "0"})
	clients.Go(func() { l.readAroundWrites(work, 4*len(leasedRows)) })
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

// readAroundWrites reads just before and just after another node's write. Only that fits into one short lease.
func (l *leasedLoad) readAroundWrites(work context.Context, client int) {
	for i := 0; pause(work, 50*time.Millisecond); i++ {
		reader, writer := 1+i%3, 1+(i+1)%3
		l.do(reader, client, RowCall{Verb: Get, Key: busyRow})
		l.do(writer, client, RowCall{Verb: []Verb{Put, Add}[i%2], Key: busyRow, Value: strconv.Itoa(1000 * i)})
		l.do(reader, client, RowCall{Verb: Get, Key: busyRow})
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
	text, _ := os.ReadFile(filepath.Join(l.mount(node), "metrics", "nodes", fmt.Sprint(l.name, node)))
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

// signal stops or continues a daemon. `dcctl local resume` would hang: a child process closes the descriptors that it
// has inherited, which waits for the stopped mount.
func (d *daemons) signal(node int, sig syscall.Signal) {
	pid := 0
	text, err := os.ReadFile(filepath.Join(d.dir, fmt.Sprint("n", node), "dcd.pid"))
	if err == nil {
		_, err = fmt.Sscan(string(text), &pid)
	}
	if err == nil {
		err = syscall.Kill(pid, sig)
	}
	if err != nil {
		d.t.Error(err)
	}
}

// A holder is paused, the leader is killed and a range moves. The long form pauses and kills every node.
func TestLeasedReadsThroughMounts(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	d := startDaemons(t)
	l := &leasedLoad{t: t, mount: d.mount, name: "n", up: func(node int) bool { return d.up[node-1].Load() }}
	hurt := func(afterLeader int, how func(node int)) func() {
		return func() { how((max(1, d.leader("kv/0"))+afterLeader-1)%3 + 1) }
	}
	stop := func(node int) {
		d.signal(node, syscall.SIGSTOP)
		time.Sleep(2500 * time.Millisecond)
		d.signal(node, syscall.SIGCONT)
	}
	kill := func(node int) {
		d.dcctl("local", "kill", strconv.Itoa(node))
		d.up[node-1].Store(false)
		time.Sleep(2 * time.Second)
		d.dcctl("local", "start", strconv.Itoa(node))
		d.up[node-1].Store(true)
	}
	kv := func(verb string, args ...string) func() {
		return func() { d.dcctl(append([]string{"kv", verb, filepath.Base(l.table(1))}, args...)...) }
	}
	faults := []func(){hurt(1, stop), hurt(0, kill), kv("split", "m"), kv("spread")}
	for i := 0; long() && i < 3; i++ {
		faults = append(faults, kv("move", "m", fmt.Sprint("kv/", 1-i%2)), hurt(i, stop), hurt(i, kill))
	}
	l.run(faults...)
}

// A node that is cut off goes on answering from memory, so its leases must end before the others change a row.
func TestLeasedReadsOfNodesThatAreCutOff(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	top := t.TempDir()
	c := cluster.Start(t, 3, cluster.Configure(func(c *node.Config) {
		c.NoMount, c.Mount = false, filepath.Join(top, filepath.Base(c.Dir))
	}))
	var faults []func()
	for i := 0; i < 2 || long() && i < 6; i++ {
		faults = append(faults, func() {
			c.Stall((max(1, leaderAt(c, 1, "kv/0"))+i%2-1)%3 + 1) // the leader and another node in turn
			time.Sleep(4 * time.Second)
			c.Heal()
		})
	}
	mount := func(n int) string { return filepath.Join(top, fmt.Sprint("n", n)) }
	l := &leasedLoad{t: t, mount: mount, name: "node", up: func(int) bool { return true }}
	l.run(faults...)
}
