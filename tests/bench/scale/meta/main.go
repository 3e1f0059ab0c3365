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
	sizes := flag.String("nodes", "200,2000,20000", "the sizes of the clusters")
	flag.IntVar(&c.Conns, "conns", 1000, "how many clients, with a connection each, the nodes share at most")
	flag.DurationVar(&c.Measure, "measure", 15*time.Second, "how long each size is measured")
	flag.StringVar(&c.Profile, "profile", "", "write a processor profile of the last leader to this file")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	load, _ := os.ReadFile("/proc/loadavg")
	fmt.Printf("meta's leader, on a machine of %d processors; load before: %s", runtime.NumCPU(), load)
	fmt.Println("   nodes  heartbeats/s  failures  map messages  µs/heartbeat   cores   ratio")
	var last float64
	for size := range strings.SplitSeq(*sizes, ",") {
		var err error
		if c.Nodes, err = strconv.Atoi(size); err != nil || c.Nodes < minNodes || c.Conns < 1 {
			return fmt.Errorf("want at least %d nodes and one connection, got %q and %d", minNodes, size, c.Conns)
		}
		f, err := measure(ctx, c)
		if err != nil {
			return fmt.Errorf("%d nodes: %w", c.Nodes, err)
		}
		// A busy machine may not keep the pace, so the cost is scaled to one heartbeat a node and second.
		each := f.cpu.Seconds() / float64(f.heartbeats)
		cores, ratio := each*float64(c.Nodes), ""
		if last > 0 {
			ratio = fmt.Sprintf("%.1f", cores/last)
		}
		last = cores
		fmt.Printf("%8d %13.0f %9d %13d %13.1f %7.3f %7s\n",
			c.Nodes, float64(f.heartbeats)/f.took.Seconds(), f.failures, f.mapMessages, each*1e6, cores, ratio)
	}
	return nil
}

type figures struct {
	took, cpu                         time.Duration
	heartbeats, failures, mapMessages int64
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
	nodes, err := startCluster(ctx, c, leader)
	if err != nil {
		return f, err
	}
	defer nodes.close()
	sample := func() (s figures, err error) {
		if _, err = io.WriteString(ask, "\n"); err == nil {
			err = answers.Decode(&s.cpu)
		}
		s.heartbeats, s.failures, s.mapMessages = nodes.heartbeats.Load(), nodes.failures.Load(), nodes.mapMessages.Load()
		return s, err
	}
	before, err := sample()
	if err != nil {
		return f, err
	}
	began := time.Now()
	nodes.churn(ctx, c.Measure)
	if f, err = sample(); err != nil {
		return f, err
	}
	return figures{
		took: time.Since(began), cpu: f.cpu - before.cpu, heartbeats: f.heartbeats - before.heartbeats,
		failures: f.failures - before.failures, mapMessages: f.mapMessages - before.mapMessages,
	}, context.Cause(nodes.ctx)
}
