// Failover measures how long a write through a mount waits when the node that leads all groups is killed or frozen.
//
//	go run ./tests/bench/failover [-rounds N] BIN...
//
// Each BIN is a directory with dcd and dcctl, and gets a local cluster of its own. The rounds alternate between them,
// so that releases can be compared on a busy machine.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"text/tabwriter"
	"time"

	"missingos/tests/internal/unpolled"
)

const (
	patience = time.Minute
	// settleTime is longer than the ten election timeouts within which a second failover makes the replicas back off.
	settleTime = 16 * time.Second
)

// A fault is what happens to the leader, and whether a client writes all the time or only afterwards.
type fault struct {
	name   string
	signal syscall.Signal
	busy   bool
}

var faults = []fault{
	{"SIGKILL, idle", syscall.SIGKILL, false},
	{"SIGKILL, busy", syscall.SIGKILL, true},
	{"SIGSTOP, idle", syscall.SIGSTOP, false},
	{"SIGSTOP, busy", syscall.SIGSTOP, true},
}

type cluster struct {
	bin, dir string
	took     map[fault][]time.Duration
}

func main() {
	rounds := flag.Int("rounds", 5, "how often each fault is measured")
	flag.Parse()
	if flag.NArg() == 0 || *rounds < 1 {
		fmt.Fprintln(os.Stderr, "usage: failover [-rounds N] BIN...")
		os.Exit(2)
	}
	if err := run(flag.Args(), *rounds); err != nil {
		fmt.Fprintln(os.Stderr, "failover:", err)
		os.Exit(1)
	}
}

func run(bins []string, rounds int) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var clusters []*cluster
	for _, bin := range bins {
		c := &cluster{bin: bin, took: map[fault][]time.Duration{}}
		if c.dir, err = os.MkdirTemp("", "dc-failover-"); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, c.remove()) }()
		if err := c.up(ctx); err != nil {
			return err
		}
		clusters = append(clusters, c)
	}
	for range rounds {
		for _, f := range faults {
			for _, c := range clusters {
				if err := c.measure(ctx, f); err != nil {
					return fmt.Errorf("%s, %s: %w", c.bin, f.name, err)
				}
			}
		}
	}
	table := tabwriter.NewWriter(os.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(table, "FAULT\tBINARIES\tMEDIAN\tLEAST\tMOST")
	for _, f := range faults {
		for _, c := range clusters {
			d := slices.Sorted(slices.Values(c.took[f]))
			fmt.Fprintf(table, "%s\t%s\t%.2f s\t%.2f s\t%.2f s\n",
				f.name, c.bin, d[len(d)/2].Seconds(), d[0].Seconds(), d[len(d)-1].Seconds())
		}
	}
	return table.Flush()
}

func (c *cluster) dcctl(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(c.bin, "dcctl"), append(args, "--dir", c.dir+"/c")...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("dcctl %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), nil
}

// table is in the mount of n2. The leader is n1.
func (c *cluster) table() string { return c.dir + "/c/n2/dc/kv/failover" }

func (c *cluster) up(ctx context.Context) error {
	if _, err := c.dcctl(ctx, "local", "up", "--nodes", "3", "--mount", c.dir+"/dc"); err != nil {
		return err
	}
	return os.Mkdir(c.table(), 0o755)
}

func (c *cluster) remove() error {
	if _, err := c.dcctl(context.Background(), "local", "down"); err != nil {
		return err
	}
	return os.RemoveAll(c.dir)
}

// checkLeader fails unless n1 leads the table's group.
func (c *cluster) checkLeader() error {
	ranges, err := unpolled.ReadFile(c.table() + "/.dc/ranges")
	if err == nil && !slices.Contains(strings.Fields(string(ranges)), "n1") {
		err = fmt.Errorf("n1 does not lead the table: %s", ranges)
	}
	return err
}

// lead makes n1 the leader of all groups, and returns its pid.
func (c *cluster) lead(ctx context.Context) (pid int, err error) {
	for _, group := range []string{"meta", "lock", "jobs", "data/0", "kv/0", "topic/0"} {
		err := until(ctx, func() error { _, err := c.dcctl(ctx, "group", "move", group, "--leader", "n1"); return err })
		if err != nil {
			return 0, err
		}
	}
	status, err := c.dcctl(ctx, "local", "status")
	if words := strings.Fields(status); err == nil && len(words) > 1 {
		return strconv.Atoi(words[1])
	}
	return 0, errors.Join(err, errors.New("the pid of n1 is not known"))
}

func (c *cluster) measure(ctx context.Context, f fault) error {
	pid, err := c.lead(ctx)
	if err != nil {
		return err
	}
	// A handover that meta had ordered before may still take the leadership away for some seconds.
	time.Sleep(settleTime)
	if err := c.checkLeader(); err != nil {
		return err
	}
	write := func() error { return unpolled.WriteFile(c.table()+"/row", []byte("value\n"), 0o644) }
	if err := until(ctx, write); err != nil {
		return err
	}
	var failed atomic.Pointer[time.Time]
	var signalErr error
	// The fault comes at any moment between two heartbeats.
	time.AfterFunc(3*time.Second+rand.N(time.Second), func() {
		signalErr = syscall.Kill(pid, f.signal)
		now := time.Now()
		failed.Store(&now)
	})
	for failed.Load() == nil {
		if time.Sleep(5 * time.Millisecond); f.busy {
			_ = write() // only the one below must succeed
		}
	}
	if err := errors.Join(signalErr, until(ctx, write)); err != nil {
		return err
	}
	c.took[f] = append(c.took[f], time.Since(*failed.Load()))
	// A frozen leader is killed too, so that all rounds begin alike.
	_, _ = c.dcctl(ctx, "local", "kill", "1") // it fails if the node is dead already
	return until(ctx, func() error { _, err := c.dcctl(ctx, "local", "start", "1"); return err })
}

func until(ctx context.Context, try func() error) error {
	for deadline := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		if err := try(); err == nil || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
	}
}
