package kafka

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/tests/need"
)

// TestOtherClients runs librdkafka, sarama and rsyslog with their default settings.
func TestOtherClients(t *testing.T) {
	need.Program(t, "kcat")
	sarama := filepath.Join(t.TempDir(), "sarama")
	if out, err := exec.Command("go", "-C", "../sarama", "build", "-o", sarama, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c := start(t)
	t.Run("versions", func(t *testing.T) { statedVersionsWork(t, c, sarama) })
	t.Run("rsyslog", func(t *testing.T) { rsyslogFeedsATopic(t, c) })
	t.Run("faults", func(t *testing.T) { consumersMissNothing(t, c, sarama) })
}

// consumers are two processes of one client in one group.
type consumers struct {
	name   string
	topics []string

	mu         sync.Mutex
	ready      [2]map[string]bool // the partitions in which each has found its position
	seen       map[string]int
	rebalances int
}

func startConsumers(t *testing.T, name string, topics []string, command ...string) *consumers {
	g := &consumers{name: name, topics: topics, seen: map[string]int{}, ready: [2]map[string]bool{{}, {}}}
	for n := range len(g.ready) {
		cmd := exec.CommandContext(t.Context(), command[0], slices.Concat(command[1:], topics)...)
		stdout, err := cmd.StdoutPipe()
		must(t, err)
		stderr, err := cmd.StderrPipe()
		must(t, err)
		must(t, cmd.Start())
		var reading sync.WaitGroup
		for _, lines := range []*bufio.Scanner{bufio.NewScanner(stdout), bufio.NewScanner(stderr)} {
			reading.Go(func() {
				for lines.Scan() {
					g.note(n, lines.Text())
				}
			})
		}
		t.Cleanup(func() { reading.Wait(); _ = cmd.Wait() }) // it has been killed
	}
	return g
}

func (g *consumers) note(n int, line string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case strings.Contains(line, "rebalanced"):
		clear(g.ready[n])
		g.rebalances++
	case strings.HasPrefix(line, "ready "), strings.HasPrefix(line, "% Reached end of topic"):
		g.ready[n][line] = true
	default:
		g.seen[line]++
	}
}

func (g *consumers) awaitReady(t *testing.T, partitions int) {
	waitUntil(t, func() error {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.rebalances = 0; len(g.ready[0]) != partitions/2 || len(g.ready[1]) != partitions/2 {
			return fmt.Errorf("%s is ready in %v, and says %v", g.name, g.ready, g.seen)
		}
		return nil
	})
}

// awaitAll returns a summary once the consumers have all records of their topics.
func (g *consumers) awaitAll(t *testing.T, sent []*kgo.Record) (summary string) {
	waitUntil(t, func() error {
		g.mu.Lock()
		defer g.mu.Unlock()
		messages, deliveries := 0, 0
		for _, r := range sent {
			if !slices.Contains(g.topics, r.Topic) {
				continue
			}
			if g.seen[string(r.Value)] == 0 {
				return fmt.Errorf("%s has missed %s [%d] at %d, after %d rebalances",
					g.name, r.Topic, r.Partition, r.Offset, g.rebalances)
			}
			messages, deliveries = messages+1, deliveries+g.seen[string(r.Value)]
		}
		summary = fmt.Sprintf("%s: %d messages, %d repeated, %d rebalances",
			g.name, messages, deliveries-messages, g.rebalances)
		return nil
	})
	return summary
}

// Both clients begin at the end of a partition, and commit nothing before its first message. So after each fault some
// partitions get their first message: those of "empty", and those of "quiet", which had one before the consumers began.
func consumersMissNothing(t *testing.T, c *cluster, sarama string) {
	const perFault, busyPartitions = 4, 6
	faults := []string{"restart coordinator", "kill coordinator"}
	if os.Getenv("DC_LONG") != "" {
		faults = slices.Repeat([]string{"restart 1", "restart 2", "restart 3", "kill coordinator"}, 10)
	}
	cl := c.client(t, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	partitions, brokers := perFault*len(faults), strings.Join(c.brokers, ",")
	for name, n := range map[string]int{"busy": busyPartitions, "empty": partitions, "quiet": partitions} {
		must(t, createTopic(t, cl, name, int32(n)))
	}
	var mu sync.Mutex
	var sent []*kgo.Record
	send := func(topic string, partition int) {
		mu.Lock()
		defer mu.Unlock()
		r := &kgo.Record{Topic: topic, Partition: int32(partition), Value: fmt.Append(nil, "message ", len(sent))}
		sent = append(sent, r)
		cl.Produce(context.Background(), r, nil) // the consumers miss one that fails
	}
	for p := range partitions {
		send("quiet", p)
	}
	must(t, cl.Flush(soon(t)))
	groups := []*consumers{
		startConsumers(t, "librdkafka", []string{"busy", "empty", "quiet"}, "kcat", "-uE", "-b", brokers, "-G", "rd"),
		startConsumers(t, "sarama", []string{"busy", "empty", "quiet"}, sarama, brokers, "consume", "sarama"),
	}
	for _, g := range groups {
		g.awaitReady(t, busyPartitions+partitions*(len(g.topics)-1))
	}
	for i, fault := range faults {
		whileTicking(func(n int) { send("busy", n%busyPartitions) }, func() {
			c.inject(t, cl, fault, func() {
				for p := i * perFault; p < (i+1)*perFault; p++ {
					send("empty", p)
					send("quiet", p)
					time.Sleep(time.Second) // spreads them over the time in which the clients notice the fault
				}
			})
		})
		must(t, cl.Flush(soon(t)))
		for _, g := range groups {
			t.Logf("%d, %s: %s", i+1, fault, g.awaitAll(t, sent[partitions:]))
		}
	}
}

// whileTicking calls tick 20 times a second during fn.
func whileTicking(tick func(n int), fn func()) {
	var ticking sync.WaitGroup
	defer ticking.Wait()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	ticking.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			tick(n)
			time.Sleep(50 * time.Millisecond)
		}
	})
	fn()
}

// inject restarts or kills a node, and calls after before it starts a killed one again.
func (c *cluster) inject(t *testing.T, cl *kgo.Client, fault string, after func()) {
	verb, node, _ := strings.Cut(fault, " ")
	if node == "coordinator" {
		waitUntil(t, func() error {
			found, err := (&kmsg.FindCoordinatorRequest{CoordinatorKey: "any"}).RequestWith(soon(t), cl)
			if err != nil {
				return err
			}
			node = strconv.Itoa(int(found.NodeID))
			return kerr.ErrorForCode(found.ErrorCode)
		})
	}
	if verb == "restart" {
		waitUntil(t, func() error {
			out, err := c.Dcctl("node", "restart", "n"+node)
			// The others may not have connected yet to a node that has just started.
			if err != nil && !strings.Contains(out, "it does not answer; start its dcd") {
				t.Fatalf("%v: %s%s", err, out, c.Logs())
			}
			return err
		})
		after()
		return
	}
	c.Run(t, "local", "kill", node)
	after()
	c.Run(t, "local", "start", node)
}
