package node

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

func TestTheTimeOfANode(t *testing.T) {
	const day, down = 24 * time.Hour, time.Duration(-1)
	type step struct {
		clocks [3]time.Duration // how far ahead each is; the first is the node's own
		want   time.Duration
	}
	for name, steps := range map[string][]step{
		"its own, if that is near enough":      {{[3]time.Duration{time.Second, 0, 0}, time.Second}},
		"it starts wrong":                      {{[3]time.Duration{day, 0, 0}, 0}},
		"it starts behind":                     {{[3]time.Duration{-day, 0, 0}, 0}},
		"it starts ahead beside one":           {{[3]time.Duration{day, 0, down}, 0}},
		"it starts beside one that is behind":  {{[3]time.Duration{0, -day, down}, 0}},
		"it starts ahead alone, and then not":  {{[3]time.Duration{day, down, down}, day}, {[3]time.Duration{day, 0, down}, 0}},
		"it jumps to and fro":                  {{}, {[3]time.Duration{day, 0, 0}, 0}, {[3]time.Duration{-day, 0, 0}, 0}, {}},
		"it jumps while it is cut off":         {{}, {[3]time.Duration{day, down, down}, 0}},
		"another jumps":                        {{}, {[3]time.Duration{0, day, 0}, 0}},
		"the only other one jumps back":        {{[3]time.Duration{0, 0, down}, 0}, {[3]time.Duration{0, -day, down}, 0}},
		"all are set, but for one that's down": {{}, {[3]time.Duration{day, day, down}, day}},
		"all are set back":                     {{}, {[3]time.Duration{-day, -day, -day}, -time.Minute}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var is step
				began := time.Now()
				c := &clock{
					wall: func() time.Time { return time.Now().Add(is.clocks[0]) }, steady: func() time.Duration { return time.Since(began) },
					passed: func() time.Time { return began },
					voters: func() []dc.NodeID { return []dc.NodeID{1, 2, 3} }, log: slog.New(slog.DiscardHandler), boots: map[dc.NodeID]time.Time{},
					ask: func(_ context.Context, n dc.NodeID) (time.Time, error) {
						if is.clocks[n-1] == down {
							return time.Time{}, dc.Unavailable
						}
						return time.Now().Add(is.clocks[n-1]), nil
					},
				}
				for i, s := range steps {
					agreed := c.isAgreed()
					if is = s; agreed && c.now().After(time.Now()) {
						t.Errorf("step %d: a jump counts before anybody was asked", i)
					}
					time.Sleep(time.Minute)
					if c.round(t.Context()); time.Until(c.now()) != s.want {
						t.Errorf("step %d: ahead by %v, want %v", i, time.Until(c.now()), s.want)
					}
				}
			})
		})
	}
}

// oneLeader is a cluster for calls that use no connection.
type oneLeader struct{ client.Directory }

func (oneLeader) Replicas(dc.GroupID) []dc.NodeID { return []dc.NodeID{2} }

func (oneLeader) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return nil, nil }

func TestARefusalCorrectsTheTimeOfAMachineThatWasPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var paused atomic.Int64
		began, theirs := time.Now(), func() time.Time { return time.Now().Add(time.Duration(paused.Load())) }
		c := &clock{
			wall: time.Now, steady: func() time.Duration { return time.Since(began) }, passed: time.Now,
			voters: func() []dc.NodeID { return []dc.NodeID{2} }, boots: map[dc.NodeID]time.Time{},
			ask: func(context.Context, dc.NodeID) (time.Time, error) { return theirs(), nil },
			log: slog.New(slog.DiscardHandler), kick: make(chan struct{}, 1),
		}
		go c.run(t.Context())
		time.Sleep(2 * clockAgain)
		paused.Store(int64(time.Hour))
		caller := client.New(client.Config{Nodes: oneLeader{}, Directory: oneLeader{}, Now: c.now, DoubtClock: c.doubt})
		leader := func(_ context.Context, _ grpc.ClientConnInterface, h *dcpb.Header) error {
			if theirs().Sub(time.UnixMilli(h.IssuedMs)) > dc.DedupeWindow {
				return rpc.ToStatus(dc.Errorf(dc.Stale, "apply", "", "request expired"))
			}
			return nil
		}
		first := caller.Mutate(t.Context(), 1, leader)
		synctest.Wait()
		if second := caller.Mutate(t.Context(), 1, leader); first == nil || second != nil {
			t.Errorf("got %v and then %v, want one refusal", first, second)
		}
	})
}
