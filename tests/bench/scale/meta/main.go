package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// leaderEnv makes this program the leader; its value is the config.
const leaderEnv = "DC_BENCH_SCALE_LEADER"

type config struct {
	Nodes   int
	Conns   int
	Measure time.Duration
	Profile string
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "bench-scale:", err)
		os.Exit(1)
	}
}

func run() error {
	var c config
	if text := os.Getenv(leaderEnv); text != "" {
		if err := json.Unmarshal([]byte(text), &c); err != nil {
			return err
		}
		return serveLeader(c, os.Stdin, os.Stdout)
	}
	sizes := flag.String("nodes", "200,2000", "the sizes of the clusters; 20000 needs several idle processors")
	flag.IntVar(&c.Conns, "conns", 200, "how many clients, with a connection each, the nodes share at most")
	flag.DurationVar(&c.Measure, "measure", 10*time.Second, "how long each size is measured")
	flag.StringVar(&c.Profile, "profile", "", "write a processor profile of the last leader to this file")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	load, _ := os.ReadFile("/proc/loadavg")
	fmt.Printf("meta's leader over TLS, on %d processors; load before: %s%s\n", runtime.NumCPU(), load, heading)
	var last figures
	for size := range strings.SplitSeq(*sizes, ",") {
		var err error
		if c.Nodes, err = strconv.Atoi(size); err != nil || c.Nodes < minNodes || c.Conns < 1 {
			return fmt.Errorf("want at least %d nodes and one connection, got %q and %d", minNodes, size, c.Conns)
		}
		f, err := measure(ctx, c)
		if err != nil {
			return fmt.Errorf("%d nodes, which a small or busy machine cannot play in real time: %w", c.Nodes, err)
		}
		fmt.Println(f.row(last))
		last = f
	}
	return nil
}

type figures struct {
	nodes                             int
	took, cpu                         time.Duration
	heartbeats, failures, mapMessages int64
}

const heading = "   nodes  heartbeats/s  failures  map messages  µs/heartbeat   cores   ratio"

// cores is scaled to one heartbeat a node and second, because a busy machine may not keep that pace.
func (f figures) cores() float64 { return f.cpu.Seconds() / float64(f.heartbeats) * float64(f.nodes) }

// row formats the figures, with the ratio to those of the previous size, if there is one.
func (f figures) row(previous figures) string {
	ratio := ""
	if previous.nodes > 0 {
		ratio = fmt.Sprintf("%.1f", f.cores()/previous.cores())
	}
	return fmt.Sprintf("%8d %13.0f %9d %13d %13.1f %7.3f %7s", f.nodes, float64(f.heartbeats)/f.took.Seconds(),
		f.failures, f.mapMessages, f.cores()/float64(f.nodes)*1e6, f.cores(), ratio)
}

// measure starts a leader and its nodes, and measures once all of them have been heard.
func measure(ctx context.Context, c config) (f figures, err error) {
	self, err := os.Executable()
	if err != nil {
		return f, err
	}
	text, _ := json.Marshal(c)
	cmd := exec.CommandContext(ctx, self)
	cmd.Env, cmd.Stderr = append(os.Environ(), leaderEnv+"="+string(text)), os.Stderr
	ask, askErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(askErr, outErr); err != nil {
		return f, err
	}
	if err := cmd.Start(); err != nil {
		return f, err
	}
	defer func() { err = errors.Join(err, ask.Close(), cmd.Wait()) }()
	answers := json.NewDecoder(out)
	var leader greeting
	if err := answers.Decode(&leader); err != nil {
		return f, err
	}
	id, err := identity(leader, 2)
	if err != nil {
		return f, err
	}
	nodes, err := startCluster(ctx, c, func() (*connection, error) { return connect(leader.Address, id) })
	if err != nil {
		return f, err
	}
	defer nodes.close()
	return nodes.measure(c.Measure, func() (cpu time.Duration, err error) {
		if _, err = io.WriteString(ask, "\n"); err == nil {
			err = answers.Decode(&cpu)
		}
		return cpu, err
	})
}

// measure lets nodes fail for a while, and gives what was done and spent meanwhile.
func (c *cluster) measure(d time.Duration, cpu func() (time.Duration, error)) (figures, error) {
	before, err := cpu()
	if err != nil {
		return figures{}, err
	}
	began, heartbeats, messages := time.Now(), c.heartbeats.Load(), c.mapMessages.Load()
	c.churn(c.ctx, d)
	after, err := cpu()
	return figures{
		nodes: len(c.nodes), took: time.Since(began), cpu: after - before, failures: c.failures.Load(),
		heartbeats: c.heartbeats.Load() - heartbeats, mapMessages: c.mapMessages.Load() - messages,
	}, errors.Join(err, context.Cause(c.ctx))
}
