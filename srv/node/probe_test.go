package node

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// A fault gives what becomes of a probe: how long it takes, and whether it then fails.
type fault func(from, to dc.NodeID) (time.Duration, error)

// A probeNet is three nodes that probe each other in virtual time.
type probeNet struct {
	links  [4]*links // by node
	fault  atomic.Pointer[fault]
	probes atomic.Int64
	aside  chan dc.NodeID // gets the first node that steps aside
}

func simulateProbes(t *testing.T, test func(*testing.T, *probeNet)) {
	synctest.Test(t, func(t *testing.T) {
		net := &probeNet{aside: make(chan dc.NodeID, 1)}
		nodes := []dc.NodeID{1, 2, 3}
		for _, n := range nodes {
			net.links[n] = newLinks(n, slog.New(slog.DiscardHandler))
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		for i, n := range nodes {
			p := prober{links: net.links[n]}
			p.peers = func() []dc.NodeID { return slices.Concat(nodes[:i], nodes[i+1:]) }
			p.ask = func(ctx context.Context, to dc.NodeID) (*dcpb.ClockReply, error) { return net.ask(ctx, n, to) }
			p.stepAside = func([]dc.NodeID) {
				select {
				case net.aside <- n:
				default:
				}
			}
			running.Go(func() { p.run(ctx) })
		}
		time.Sleep(5*time.Second + rand.N(time.Second))
		test(t, net)
	})
}

func (net *probeNet) ask(ctx context.Context, from, to dc.NodeID) (*dcpb.ClockReply, error) {
	net.probes.Add(1)
	var delay time.Duration
	var err error
	if f := net.fault.Load(); f != nil {
		delay, err = (*f)(from, to)
	}
	select {
	case <-time.After(time.Millisecond + delay):
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return nil, err
	}
	reply := &dcpb.ClockReply{}
	net.links[to].answer(from, reply)
	return reply, nil
}

func (net *probeNet) hurt(f fault) { net.fault.Store(&f) }

// when applies a delay and an error to the probes that match.
func when(match func(from, to dc.NodeID) bool, delay time.Duration, err error) fault {
	return func(from, to dc.NodeID) (time.Duration, error) {
		if match(from, to) {
			return delay, err
		}
		return 0, nil
	}
}

func toFirst(_, to dc.NodeID) bool { return to == 1 }

// starved lets node 1 run only for the last tenth of each period.
func starved(period time.Duration) fault {
	return func(from, to dc.NodeID) (time.Duration, error) {
		if from != 1 && to != 1 {
			return 0, nil
		}
		return max(0, period*9/10-time.Duration(time.Now().UnixNano())%period), nil
	}
}

// The probes are sent at random times, so a rare run is late. The limit leaves 3 s of the 10 s for the transfer.
func TestALeaderLearnsInTimeThatItMustStepAside(t *testing.T) {
	const runs, limit = 30, 7 * time.Second
	for name, f := range map[string]fault{
		"dropped":        when(toFirst, time.Hour, nil),
		"refused":        when(toFirst, 0, errors.New("refused")),
		"late":           when(toFirst, 400*time.Millisecond, nil),
		"very late":      when(toFirst, 1200*time.Millisecond, nil),
		"long stalls":    starved(time.Second),
		"shorter stalls": starved(700 * time.Millisecond),
	} {
		var took []time.Duration
		for range runs {
			simulateProbes(t, func(t *testing.T, net *probeNet) {
				began := time.Now()
				net.hurt(f)
				select {
				case n := <-net.aside:
					if took = append(took, time.Since(began)); n != 1 {
						t.Errorf("%s: node %d steps aside", name, n)
					}
				case <-time.After(time.Minute):
					t.Fatalf("%s: nobody steps aside", name)
				}
			})
		}
		slices.Sort(took)
		t.Logf("%s: median %v, p90 %v, longest %v", name, took[runs/2], took[runs*9/10], took[runs-1])
		if took[runs*8/10] > limit {
			t.Errorf("%s: a fifth of the runs took %v or longer, want at most %v", name, took[runs*8/10], limit)
		}
	}
}

func TestNobodyIsBlamedForAShortStallOrAnOverloadedMachine(t *testing.T) {
	overloaded := func(_, _ dc.NodeID) (time.Duration, error) { return 150*time.Millisecond + rand.N(time.Second), nil }
	for name, c := range map[string]struct {
		fault fault
		lasts time.Duration
	}{
		"a pause":                 {when(toFirst, time.Hour, nil), 2500 * time.Millisecond},
		"a restart":               {when(toFirst, 0, errors.New("refused")), 3500 * time.Millisecond},
		"a burst of late answers": {when(toFirst, 300*time.Millisecond, nil), 2500 * time.Millisecond},
		"an overloaded machine":   {overloaded, time.Minute},
	} {
		for range 20 {
			simulateProbes(t, func(t *testing.T, net *probeNet) {
				net.hurt(c.fault)
				time.AfterFunc(c.lasts, func() { net.fault.Store(nil) })
				for end := time.Now().Add(c.lasts + 5*time.Second); time.Now().Before(end); {
					time.Sleep(recheckEvery / 2)
					for _, s := range net.links[1:] {
						if faults := s.faults(); len(faults) > 0 {
							t.Fatalf("%s: got faulty links %v", name, faults)
						}
					}
				}
			})
		}
	}
}

func TestProbesAreFrequentOnlyUntilTheVerdict(t *testing.T) {
	for name, f := range map[string]fault{
		"healthy":  when(toFirst, 0, nil),
		"far away": when(toFirst, 100*time.Millisecond, nil),
		"slow":     when(toFirst, 300*time.Millisecond, nil),
		"refused":  when(toFirst, 0, errors.New("refused")),
	} {
		simulateProbes(t, func(t *testing.T, net *probeNet) {
			const seconds, links = 300, 6
			net.hurt(f)
			time.Sleep(10 * time.Second)
			net.probes.Store(0)
			time.Sleep(seconds * time.Second)
			if got := net.probes.Load(); got > seconds*links*11/10 {
				t.Errorf("%s: got %d probes in %d s, want about one a second on each link", name, got, seconds)
			}
		})
	}
}

func TestANodeLearnsWhoCannotReachIt(t *testing.T) {
	for name, match := range map[string]func(from, to dc.NodeID) bool{
		"node 2 reaches nobody":     func(from, _ dc.NodeID) bool { return from == 2 },
		"nodes 1 and 2 are cut off": func(from, to dc.NodeID) bool { return from != 3 && to != 3 },
	} {
		simulateProbes(t, func(t *testing.T, net *probeNet) {
			net.hurt(when(match, time.Hour, nil))
			time.Sleep(15 * time.Second)
			told := func(l *dcpb.AdminLink) bool { return l.From == 2 && l.To == 1 && l.State == dcpb.LinkUnreachable }
			if got := net.links[1].reported(); !slices.ContainsFunc(got, told) || !net.links[1].suspect(2) {
				t.Errorf("%s: node 1 was told %v", name, got)
			}
			if len(net.aside) > 0 {
				t.Errorf("%s: node %d steps aside", name, <-net.aside)
			}
			net.fault.Store(nil)
			time.Sleep(10 * time.Second)
			if got := net.links[1].reported(); len(got) > 0 || net.links[1].suspect(2) {
				t.Errorf("%s: after the fault, node 1 is told %v", name, got)
			}
		})
	}
}
