package node

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/internal/longlock"
)

const (
	clockTolerance = 5 * time.Second // a machine's clock that is off by more is not used
	clockAnswer    = time.Second     // an answer that took longer tells no time
	clockEvery     = time.Minute
	clockAgain     = 2 * time.Second // while no time is agreed on; and the least between two rounds
)

// A clock gives the time that requests and entries of logs are stamped with. That can never go back, and expires rows and messages: so the machine's clock is used
// only while it agrees with most of those of meta's nodes, and their time otherwise. See docs/design/cluster.md#clock.
type clock struct {
	dcpb.UnimplementedClockServer
	wall   func() time.Time
	steady func() time.Duration // never jumps, and runs while the machine sleeps
	voters func() []dc.NodeID
	passed func() time.Time // a time that is known to have been reached
	ask    func(context.Context, dc.NodeID) (time.Time, error)
	log    *slog.Logger
	kick   chan struct{} // the machine's clock may be off

	// A sync.Once would stop virtual time while a second proposal waits for the first round.
	asking longlock.Mutex
	asked  atomic.Bool

	mu     sync.Mutex
	boots  map[dc.NodeID]time.Time // by each voter's clock, when it last answered: the time at which steady was 0
	agreed time.Time               // likewise; zero until most voters have answered
	last   time.Time               // that now gave since then
	off    bool                    // as last logged
}

func (n *Node) newClock() *clock {
	return &clock{
		wall: n.cfg.Now, steady: client.BootTime, passed: n.latestStamp, ask: n.askTime, log: n.log, kick: make(chan struct{}, 1), boots: map[dc.NodeID]time.Time{},
		voters: func() []dc.NodeID { return n.directory.Replicas(dc.MetaGroup) },
	}
}

// latestStamp is the latest time in the logs of this node's replicas. A node without any leads nothing, so its own clock can do no harm.
func (n *Node) latestStamp() time.Time {
	all := n.replicas.all()
	if len(all) == 0 {
		return n.cfg.Now()
	}
	var latest int64
	for _, m := range all {
		latest = max(latest, m.shard.Clock())
	}
	return time.UnixMilli(latest)
}

func (n *Node) askTime(ctx context.Context, of dc.NodeID) (at time.Time, err error) {
	err = n.client.OnNode(ctx, of, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		out, err := dcpb.NewClockClient(cc).Wall(ctx, &dcpb.ClockRequest{Header: h})
		at = time.UnixMilli(out.GetUnixMs())
		return err
	})
	return at, err
}

// Wall tells the machine's own time, not the agreed one: else a wrong time, once agreed on, could not be put right.
func (c *clock) Wall(context.Context, *dcpb.ClockRequest) (*dcpb.ClockReply, error) {
	return &dcpb.ClockReply{UnixMs: c.wall().UnixMilli()}, nil
}

// now does not block. Once a time is agreed on it does not go back, but stands still: the logs do.
func (c *clock) now() time.Time {
	at := c.wall().Round(0)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.agreed.IsZero() {
		return at
	}
	if theirs := c.agreed.Add(c.steady()); at.Sub(theirs).Abs() > clockTolerance {
		at = theirs
		chans.Wake(c.kick)
	}
	if at.After(c.last) {
		c.last = at
	}
	return c.last
}

// doubt starts a round soon. A pause of a virtual machine can stop both of its clocks, which now cannot notice.
func (c *clock) doubt() { chans.Wake(c.kick) }

// offset is how far the machine's clock is ahead of the agreed time; 0 until there is one.
func (c *clock) offset() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.agreed.IsZero() {
		return 0
	}
	return c.wall().Round(0).Sub(c.agreed.Add(c.steady()))
}

// ready comes before each proposal. The first may have to ask: a node that has started with a wrong clock, while the others were down, leads as soon as one is back.
func (c *clock) ready(ctx context.Context) {
	if c.asked.Load() {
		return
	}
	c.asking.Lock()
	defer c.asking.Unlock()
	if !c.asked.Load() && !c.isAgreed() {
		c.round(context.WithoutCancel(ctx))
	}
	c.asked.Store(true)
}

func (c *clock) isAgreed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.agreed.IsZero()
}

// run asks now and then, and while the machine's clock is off: perhaps all were set.
func (c *clock) run(ctx context.Context) {
	for ctx.Err() == nil {
		c.round(ctx)
		retry.Sleep(ctx, clockAgain)
		if c.isAgreed() {
			select {
			case <-ctx.Done():
			case <-c.kick:
			case <-time.After(clockEvery):
			}
		}
	}
}

// round asks all voters. Of one that does not answer the last answer counts.
func (c *clock) round(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, clockAnswer)
	defer cancel()
	voters := c.voters()
	var asking sync.WaitGroup
	for _, n := range voters {
		asking.Go(func() {
			sent := c.steady()
			at, err := c.ask(ctx, n)
			if came := c.steady(); err == nil && came-sent <= clockAnswer {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.boots[n] = at.Add(-came)
			}
		})
	}
	asking.Wait()
	c.decide(voters, c.passed())
}

// decide takes the median. Where half say one thing and half another, what was agreed stays; without that the earlier counts, which expires nothing;
// unless that has passed, for then the logs would refuse all requests.
func (c *clock) decide(voters []dc.NodeID, passed time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.boots, func(n dc.NodeID, _ time.Time) bool { return !slices.Contains(voters, n) })
	votes := slices.SortedFunc(maps.Values(c.boots), time.Time.Compare)
	if len(votes) <= len(voters)/2 {
		return
	}
	low, high := votes[(len(votes)-1)/2], votes[len(votes)/2]
	if c.agreed.IsZero() || high.Sub(low) <= clockTolerance {
		c.agreed = low
	}
	if passed.Sub(c.agreed.Add(c.steady())) > clockTolerance {
		c.agreed = high
	}
	by := c.wall().Sub(c.agreed.Add(c.steady())).Round(time.Second)
	switch off := by.Abs() > clockTolerance; {
	case off && !c.off:
		c.log.Error("this machine's clock is off, and the cluster's time is used instead; correct the clock",
			"ahead", by)
	case !off && c.off:
		c.log.Info("this machine's clock agrees with the cluster's time again")
	}
	c.off = by.Abs() > clockTolerance
}
