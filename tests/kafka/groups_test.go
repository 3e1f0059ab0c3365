package kafka

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const groupPartitions = 6

func TestGroups(t *testing.T) {
	c := start(t)
	c.pinCoordinator(t)
	t.Run("together", func(t *testing.T) {
		for name, test := range map[string]func(*testing.T){
			"eager":       func(t *testing.T) { membersShare(t, c, "eager", kgo.RangeBalancer()) },
			"cooperative": func(t *testing.T) { membersShare(t, c, "cooperative", kgo.CooperativeStickyBalancer()) },
			"files":       func(t *testing.T) { offsetsAreFiles(t, c) },
			"generations": func(t *testing.T) { oldGenerationsAreRefused(t, c) },
			"refusals":    func(t *testing.T) { groupRefusals(t, c) },
			"users":       func(t *testing.T) { usersKeepTheirGroups(t, c) },
		} {
			t.Run(name, func(t *testing.T) { t.Parallel(); test(t) })
		}
	})
	t.Run("failover", func(t *testing.T) { coordinatorIsKilled(t, c) })
}

// pinCoordinator keeps the cluster from moving the role to spread its load, which would fail a request.
func (c *cluster) pinCoordinator(t *testing.T) {
	c.Run(t, "group", "move", "topic/0", "--leader", "n2")
	cl := c.client(t)
	waitUntil(t, func() error {
		found, err := (&kmsg.FindCoordinatorRequest{CoordinatorKey: "any"}).RequestWith(soon(t), cl)
		if err == nil && found.NodeID != 2 {
			return fmt.Errorf("the coordinator is %+v", found)
		}
		return err
	})
}

// waitUntil polls until check returns nil.
func waitUntil(t *testing.T, check func() error) {
	t.Helper()
	for ctx := soon(t); ; time.Sleep(50 * time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
}

// A team is consumers of one topic in one group, both of the same name.
type team struct {
	t    *testing.T
	c    *cluster
	name string
	cl   *kgo.Client // not a member
	sent int

	mu    sync.Mutex
	owned map[int]map[int32]bool // by consumer
	seen  map[string]bool
}

func newTeam(t *testing.T, c *cluster, name string) *team {
	m := &team{t: t, c: c, name: name, owned: map[int]map[int32]bool{}, seen: map[string]bool{}}
	m.cl = c.client(t, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	must(t, createTopic(t, m.cl, name, groupPartitions))
	return m
}

// A mortalConn sends nothing once dead returns an error.
type mortalConn struct {
	net.Conn
	dead func() error
}

func (c mortalConn) Write(b []byte) (int, error) {
	if err := c.dead(); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// join starts consumer n, which commits after each poll. It leaves the group, or dies without a word.
func (m *team) join(n int, balancer kgo.GroupBalancer) (leave, die func()) {
	owned := map[int32]bool{}
	m.mu.Lock()
	m.owned[n] = owned
	m.mu.Unlock()
	note := func(has bool) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			m.mu.Lock()
			defer m.mu.Unlock()
			for _, p := range partitions[m.name] {
				if owned[p] = true; !has {
					delete(owned, p)
				}
			}
		}
	}
	alive, kill := context.WithCancel(context.Background())
	cl := m.c.client(m.t, kgo.ConsumerGroup(m.name), kgo.ConsumeTopics(m.name), kgo.Balancers(balancer),
		kgo.SessionTimeout(6*time.Second), kgo.HeartbeatInterval(200*time.Millisecond), kgo.DisableAutoCommit(),
		kgo.FetchMaxWait(200*time.Millisecond), kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(note(true)), kgo.OnPartitionsRevoked(note(false)), kgo.OnPartitionsLost(note(false)),
		kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := new(net.Dialer).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return mortalConn{nc, alive.Err}, nil
		}))
	polling, stop := context.WithCancel(alive)
	var running sync.WaitGroup
	running.Go(func() {
		for polling.Err() == nil {
			records := cl.PollFetches(polling).Records()
			m.mu.Lock()
			for _, r := range records {
				m.seen[string(r.Value)] = true
			}
			m.mu.Unlock()
			_ = cl.CommitRecords(alive, records...) // a later commit makes up for a failure
			cl.AllowRebalance()
		}
	})
	leave = sync.OnceFunc(func() {
		stop()
		running.Wait()
		cl.Close()
		kill()
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.owned, n)
	})
	m.t.Cleanup(leave)
	return leave, func() { kill(); leave() }
}

// settle waits until the consumers have equal shares of all partitions, and have then read a new message from each.
func (m *team) settle() {
	m.t.Helper()
	waitUntil(m.t, func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		all, equal := map[int32]bool{}, true
		for _, owned := range m.owned {
			maps.Copy(all, owned)
			equal = equal && len(owned) == groupPartitions/len(m.owned)
		}
		if !equal || len(all) != groupPartitions {
			return fmt.Errorf("the consumers have %v", m.owned)
		}
		return nil
	})
	m.send()
	waitUntil(m.t, func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		if len(m.seen) != m.sent {
			return fmt.Errorf("%d of %d messages have arrived", len(m.seen), m.sent)
		}
		return nil
	})
}

// send publishes a message to each partition.
func (m *team) send() {
	m.t.Helper()
	var records []*kgo.Record
	for p := range int32(groupPartitions) {
		m.sent++
		records = append(records, &kgo.Record{Topic: m.name, Partition: p, Value: []byte(strconv.Itoa(m.sent))})
	}
	must(m.t, m.cl.ProduceSync(soon(m.t), records...).FirstErr())
}

func membersShare(t *testing.T, c *cluster, name string, balancer kgo.GroupBalancer) {
	m := newTeam(t, c, name)
	leave, _ := m.join(1, balancer)
	m.settle()
	_, die := m.join(2, balancer)
	m.join(3, balancer)
	m.settle()
	leave()
	m.settle()
	die()
	m.settle()
	waitUntil(t, func() error {
		lag, err := os.ReadFile(c.path("topics/" + name + "/groups/" + name + "/lag"))
		if err == nil && strings.TrimSpace(string(lag)) != "0" {
			m.send() // in case a commit has failed
			return fmt.Errorf("the lag is %s", lag)
		}
		return err
	})
}

func coordinatorIsKilled(t *testing.T, c *cluster) {
	m := newTeam(t, c, "failover")
	m.join(1, kgo.CooperativeStickyBalancer())
	m.join(2, kgo.CooperativeStickyBalancer())
	m.settle()

	var least atomic.Int64 // of the committed offsets
	watching, stop := context.WithCancel(t.Context())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer stop()
	watcher.Go(func() {
		last := slices.Repeat([]int64{-1}, groupPartitions)
		for ; watching.Err() == nil; time.Sleep(10 * time.Millisecond) {
			now, err := fetchOffsets(watching, m.cl, m.name, m.name, groupPartitions)
			if err != nil {
				continue
			}
			for p, o := range now {
				if o.Offset < last[p] {
					t.Errorf("the offset of partition %d has gone back from %d to %d", p, last[p], o.Offset)
				}
				last[p] = o.Offset
			}
			least.Store(slices.Min(last))
		}
	})
	progress := func() {
		goal := int64(m.sent/groupPartitions) + 10
		waitUntil(t, func() error {
			if m.send(); least.Load() < goal {
				return fmt.Errorf("offsets are committed up to %d, want %d", least.Load(), goal)
			}
			return nil
		})
	}
	progress()
	found, err := (&kmsg.FindCoordinatorRequest{CoordinatorKey: m.name}).RequestWith(soon(t), m.cl)
	must(t, err)
	m.send()
	c.Run(t, "local", "kill", strconv.Itoa(int(found.NodeID)))
	progress()
	m.settle()
}
