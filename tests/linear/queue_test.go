package linear

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/tests/cluster"
	"missingos/tests/internal/localcluster"
)

const (
	queuePartitions = 3
	queueProducers  = 3
	queueReaders    = 9
	queueVisibility = 2 * time.Second
	takeWait        = time.Second
)

// A queueRun is producers and readers on three nodes, of whom those on a node that fails fail with it.
type queueRun struct {
	door  func(node int) door // 1 to 3
	began time.Time

	mu sync.Mutex
	h  QueueHistory
}

// runQueue has each of the faults strike once, or for minutes in a long run, with some work done between them; then it checks the history.
func runQueue(t *testing.T, door func(node int) door, faults ...func()) {
	r := &queueRun{door: door, began: time.Now(), h: QueueHistory{Visibility: queueVisibility, Published: make([]int, queueProducers)}}
	var producers, readers sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer func() { stop(); producers.Wait(); readers.Wait() }()
	troubled, calm := context.WithCancel(ctx)
	defer calm()
	for p := range queueProducers {
		producers.Go(func() { r.produce(ctx, troubled, p) })
	}
	for n := range queueReaders {
		readers.Go(func() { r.read(ctx, troubled, n) })
	}
	for n := 0; n < len(faults) || long() && time.Since(r.began) < 3*time.Minute; n++ {
		for enough := r.delivered() + 300; r.delivered() < enough; {
			before := r.delivered()
			await(t, "a delivery", func() bool { return r.delivered() > before })
		}
		faults[n%len(faults)]()
	}
	calm()
	producers.Wait()
	for drained := false; !drained; { // slow readers have a backlog; only a queue that stands still is a failure
		enough := r.delivered() + 30
		await(t, "the end of the queue", func() bool {
			drained = door(1).drained(ctx)
			return drained || r.delivered() >= enough
		})
	}
	stop()
	readers.Wait()
	for node := 1; node <= 3; node++ {
		var err error
		if r.h.Log, err = door(node).log(t.Context()); err == nil {
			err = r.h.Check()
		}
		if err != nil {
			t.Errorf("node %d: %v", node, err)
		}
	}
	t.Logf("%d messages, %d deliveries", len(r.h.Log), len(r.h.Deliveries))
}

func await(t *testing.T, what string, there func() bool) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !there(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("waited in vain for", what)
		}
	}
}

func (r *queueRun) delivered() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.h.Deliveries)
}

// produce sends each request until it is acknowledged, through one node after the other, and some once more: as a producer that was killed before
// it had noted the answer.
func (r *queueRun) produce(ctx, troubled context.Context, p int) {
	for node, next := p, 0; pause(troubled, 20*time.Millisecond); next += requestItems {
		var items []Item
		for i := range requestItems {
			items = append(items, Item{p, next + i})
		}
		for (r.door(1+node%3).publish(ctx, items) != nil || rand.N(10) == 0) && pause(ctx, 20*time.Millisecond) {
			node++
		}
		r.h.Published[p] = next + requestItems
	}
}

// read mostly acknowledges; some messages it gives back, with some it dies. The first reader also stalls far beyond its leases.
func (r *queueRun) read(ctx, troubled context.Context, n int) {
	for ctx.Err() == nil {
		d := Delivery{Asked: time.Since(r.began), Verb: "ack"}
		var settle func(string) error
		if d.Item, d.Count, settle = r.door(1 + n%3).take(ctx); d.Count == 0 {
			pause(ctx, 20*time.Millisecond)
			continue
		}
		d.Got = time.Since(r.began)
		switch dice := rand.N(100); {
		case troubled.Err() != nil:
		case dice < 1:
			d.Verb = ""
		case dice < 10:
			d.Verb = "nack"
		case dice < 20 && n == 0:
			pause(troubled, 2*time.Minute)
		}
		d.Said = time.Since(r.began)
		d.Confirmed = d.Verb != "" && settle(d.Verb) == nil
		r.mu.Lock()
		r.h.Deliveries = append(r.h.Deliveries, d)
		r.mu.Unlock()
	}
}

// victim gives the leaders of the topic groups in turn; node 1 for one that has none.
func victim(leader func(group string) int) func() int {
	n := -1
	return func() int {
		n++
		return max(1, leader(fmt.Sprint("topic/", n%queuePartitions)))
	}
}

const faultLasts = 3 * time.Second

func TestQueueThroughTheClient(t *testing.T) {
	if !localcluster.InOwnProcess(t, dirVariable, 0) {
		return
	}
	disks := &disks{t: t, mount: t.TempDir()}
	c := cluster.Start(t, 3, cluster.Configure(disks.configure))
	var fronts [3]atomic.Pointer[client.Topics]
	sit := func(i int) { fronts[i-1].Store(client.NewTopics(c.Client(i), c.Meta(i))) }
	for i := range fronts {
		sit(i + 1)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	topics := fronts[0].Load()
	d, err := topics.Create(ctx, "queue", 0o755)
	err = errors.Join(err, topics.CreateGroup(ctx, d, "g"), topics.SetGroup(ctx, d, "g", client.GroupSettings{Visibility: new(queueVisibility)}),
		topics.Set(ctx, d, func(s *client.TopicSettings) error {
			s.Partitions, s.SegmentBytes = queuePartitions, dc.MinTopicSegmentBytes
			return nil
		}))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := topics.Create(ctx, "other", 0o755); err != nil {
		t.Fatal(err)
	}
	c.WaitWhole()
	next := victim(func(group string) int { return leaderAt(c, 1, group) })
	at := func(node int) door { return countedDoor{clientDoor{fronts[node-1].Load(), d}, disks} }
	runQueue(t, at,
		func() {
			i := next()
			restart := func() {
				for _, n := range []int{i, 1 + i%3} {
					c.Stop(n)
					c.Restart(n)
					sit(n)
				}
			}
			disks.fill(restart, "other", func() bool { return at(i).drained(t.Context()) })
		},
		func() { c.Isolate(next()); time.Sleep(faultLasts); c.Heal() },
		func() { i := next(); c.Cut(i, 1+i%3); time.Sleep(faultLasts); c.Heal() },
		func() { i := next(); c.Kill(i); time.Sleep(faultLasts); c.Restart(i); sit(i) },
		func() { // last, when there are segments that are no longer in memory
			c.WaitWhole()
			i := max(1, leaderAt(c, 1, "topic/0"))
			disks.rot(c, i, "topic/0", func() { _, _ = at(i).log(t.Context()) }) // it may fail, but not differ
			c.WaitWhole()
		},
	)
}

func TestTheQueueCheckerBites(t *testing.T) {
	for want, spoil := range map[string]func(h *QueueHistory){
		"<nil>":     func(*QueueHistory) {},
		"doubled":   func(h *QueueHistory) { h.Log = append(h.Log, h.Log[0]) },
		"lost":      func(h *QueueHistory) { h.Log = h.Log[:17] },
		"torn":      func(h *QueueHistory) { h.Log = append(h.Log, Item{0, 18}) },
		"reordered": func(h *QueueHistory) { h.Log[0], h.Log[16] = h.Log[16], h.Log[0] },
		"invented":  func(h *QueueHistory) { h.Deliveries[0].Producer = 1 },
		"skipped":   func(h *QueueHistory) { h.Deliveries[1].Verb = "" },
		"overtook":  func(h *QueueHistory) { h.Deliveries[1].Said = 1000 },
		"shared":    func(h *QueueHistory) { h.Deliveries = append(h.Deliveries, h.Deliveries[1]) },
		"revived":   func(h *QueueHistory) { h.Deliveries[0].Verb, h.Deliveries[0].Confirmed = "ack", true },
		"early":     func(h *QueueHistory) { h.Visibility = 11 },

		// A count may repeat after an answer that came too late, but not after a reader that has died.
		"<nil":     func(h *QueueHistory) { h.Deliveries[0].Count, h.Deliveries[0].Verb = 2, "ack" },
		"shared: ": func(h *QueueHistory) { h.Deliveries[0].Count = 2 },
	} {
		h := &QueueHistory{Visibility: 10, Published: []int{18}, Deliveries: []Delivery{{Count: 1}}}
		for n := range 18 {
			at := time.Duration(10 + n)
			h.Log = append(h.Log, Item{0, n})
			h.Deliveries = append(h.Deliveries, Delivery{Item: Item{0, n}, Count: 2, Asked: at, Got: at, Said: at, Verb: "ack"})
		}
		if spoil(h); !strings.HasPrefix(fmt.Sprint(h.Check()), want) {
			t.Errorf("got %v, want %s", h.Check(), want)
		}
	}
}
