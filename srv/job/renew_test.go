package job_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
)

// A backWire carries the leader's calls to a node. It is cut until a test opens it.
type backWire struct {
	*rpc.Local
	open  atomic.Bool
	delay atomic.Int64 // of Renew, which then arrives even if the leader has given up
	calls atomic.Int64
}

func (c *cluster) Conn(n dc.NodeID) (grpc.ClientConnInterface, error) { return &c.nodes[n-1].back, nil }

func (w *backWire) Invoke(ctx context.Context, method string, args, reply any, _ ...grpc.CallOption) error {
	if w.calls.Add(1); !w.open.Load() {
		return dc.Errorf(dc.Unavailable, "", "", "the wire is cut")
	}
	if method == dcpb.Leases_Renew_FullMethodName {
		time.Sleep(time.Duration(w.delay.Load()))
	}
	return w.Local.Invoke(ctx, method, args, reply)
}

// host gives the node that runs a process.
func (c *cluster) host(p *process) *node {
	for _, n := range c.nodes {
		if n.id.String() == p.task.Env["DC_NODE"] {
			return n
		}
	}
	c.t.Fatal("no node runs ", p.name)
	return nil
}

func TestTasksOutliveALeaderThatNobodyCanReach(t *testing.T) {
	for phase := range time.Duration(10) {
		simulate(t, 3, func(c *cluster) {
			c.submit("s type=service count=3 cpu=1")
			time.Sleep(5*time.Second + phase*210*time.Millisecond)
			for _, n := range c.nodes {
				if calls := n.back.calls.Load(); calls > 0 {
					c.t.Errorf("the leader made %d calls to %v, whose heartbeats arrive", calls, n.id)
				}
				n.wire.cut.Store(true)
				n.back.open.Store(true)
			}
			time.Sleep(dc.JobRenewSilent)
			c.rep.Resign()
			time.Sleep(3 * time.Second)
			c.rep.Lead()
			for _, n := range c.nodes {
				n.wire.cut.Store(false)
			}
			time.Sleep(2 * dc.SessionTTL)
			if started, _, _ := c.counts(); started != 3 || c.job("s").Ready != 3 {
				c.t.Errorf("%d starts: %v", started, c.job("s"))
			}
		})
	}
}

// The cluster fails the test if the second attempt begins beside the first.
func TestANodeThatOnlyTakesCallsLosesItsTasksInTheEnd(t *testing.T) {
	for _, delay := range []time.Duration{0, 2 * time.Second, 4 * time.Second, 8 * time.Second} {
		for _, openFor := range []time.Duration{4 * time.Second, 9 * time.Second, dc.JobRenewSilent + time.Second} {
			simulate(t, 2, func(c *cluster) {
				c.submit("s type=service")
				first := c.process("s/0")
				n := c.host(first)
				n.wire.cut.Store(true)
				n.back.delay.Store(int64(delay))
				n.back.open.Store(true)
				time.Sleep(openFor)
				n.back.open.Store(openFor > dc.JobRenewSilent)
				c.within(dc.SessionTTL+time.Second, "it runs elsewhere", func() bool {
					return c.process("s/0") != nil && c.process("s/0") != first
				})
			})
		}
	}
}

func TestARenewalCountsFromItsBeginning(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service")
		p, n := c.process("s/0"), c.nodes[0]
		n.wire.cut.Store(true)
		attempts := []*work.Attempt{p.task.Attempt}
		replaced := n.agent.BeginRenewal()
		time.Sleep(3 * time.Second)
		ticket, began := n.agent.BeginRenewal(), c.now()
		time.Sleep(3 * time.Second)
		if err := n.agent.Renew(replaced, time.Hour, attempts); !errors.Is(err, dc.Stale) {
			c.t.Errorf("an earlier ticket: got %v, want %v", err, dc.Stale)
		}
		err := errors.Join(n.agent.Renew(ticket, time.Hour, nil), n.agent.Renew(ticket, dc.SessionTTL, attempts))
		if err != nil {
			c.t.Fatal(err)
		}
		<-p.Done()
		if got, want := c.now()-began, dc.SessionTTL-dc.JobLeaseMargin; got != want {
			c.t.Errorf("the task ended %v after the renewal began, want %v", got, want)
		}
	})
}

func TestADeposedLeaderRenewsNothing(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service")
		n := c.nodes[0]
		n.wire.cut.Store(true)
		n.back.open.Store(true)
		c.deposed.Store(true)
		c.within(dc.SessionTTL-dc.JobLeaseMargin, "the task ends", func() bool { return c.process("s/0") == nil })
		if n.back.calls.Load() == 0 {
			c.t.Error("the leader did not try")
		}
	})
}

// A doubted replica believes that it leads, but no majority confirms that once the cluster has deposed it.
type doubted struct {
	replica.Replica
	c *cluster
}

func (d doubted) View(ctx context.Context, fn func(storage.Reader) error) error {
	if d.c.deposed.Load() {
		return dc.Errorf(dc.Unavailable, "", "", "no majority confirms this leader")
	}
	return d.Replica.View(ctx, fn)
}

func TestOnlyADaemonRenewsLeases(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		for _, p := range []dc.Principal{{}, {Node: 1, UID: 1000}, {Node: 1, Job: "s"}} {
			h, leases := &dcpb.Header{Principal: rpc.PrincipalHeader(p)}, &c.nodes[0].leases
			_, begin := leases.Begin(c.t.Context(), &dcpb.LeasesBeginRequest{Header: h})
			_, renew := leases.Renew(c.t.Context(), &dcpb.LeasesRenewRequest{Header: h})
			if !errors.Is(begin, dc.Denied) || !errors.Is(renew, dc.Denied) {
				c.t.Errorf("%+v: got %v and %v, want %v", p, begin, renew, dc.Denied)
			}
		}
	})
}
