package svc

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/miekg/dns"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

func (n *testNode) Leader(dc.GroupID) []dc.NodeID { return []dc.NodeID{1} }

func (n *testNode) OnNode(ctx context.Context, _ dc.NodeID, call client.Call) error {
	return n.Query(ctx, 1, call)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// stopAsFollower stops a node while the replica that it tells does not lead, and then elects that.
func (r *rig) stopAsFollower(n *testNode) (left *handover.State, settle func()) {
	left, settle = handover.New()
	r.resign()
	time.Sleep(time.Millisecond)
	must(r, n.Suspend(r.Context(), left))
	n.cutOff.Store(true)
	r.elect()
	time.Sleep(settleTime)
	return left, settle
}

func TestRegistrationsOutliveARestartUnderANewLeader(t *testing.T) {
	withRig(t, func(r *rig) {
		a, cache := r.node(1), r.node(2).cache(true)
		a.mustRegister(7, "db", 1)
		a.mustRegister(7, "db", 2)
		left, settle := r.stopAsFollower(a)
		for range 25 {
			r.shows(cache, "db", "192.0.2.1:1 192.0.2.1:2")
		}
		a = r.successor(1, left)
		end := a.Claim(7, "db", 2)
		if end == nil || a.Claim(7, "db", 2) != nil || a.Claim(8, "db", 1) != nil {
			r.Fatal("a registration must be claimed once, by its user")
		}
		r.shows(cache, "db", "192.0.2.1:1 192.0.2.1:2")
		settle()
		r.shows(cache, "db", "192.0.2.1:2")
		end()
		r.shows(cache, "db", "")
		r.resign()
		time.Sleep(time.Millisecond)
		r.elect()
		time.Sleep(settleTime)
		r.shows(cache, "db", "")
	})
}

func TestRegistrationsEndWithoutASuccessor(t *testing.T) {
	withRig(t, func(r *rig) {
		a, cache := r.node(1), r.node(2).cache(true)
		a.mustRegister(7, "db", 1)
		r.stopAsFollower(a)
		time.Sleep(dc.RestartHold - settleTime)
		r.shows(cache, "db", "")
	})
}

func TestTheCopyOutlivesARestart(t *testing.T) {
	for _, all := range []bool{false, true} {
		withRig(t, func(r *rig) {
			a := r.node(1)
			end, cache := a.mustRegister(7, "db", 1), a.cache(all)
			r.shows(cache, "db", "192.0.2.1:1")
			left, _ := handover.New()
			must(r, cache.Suspend(left))
			cache = NewCache(a, all)
			cache.Resume(left)
			r.shows(cache, "db", "192.0.2.1:1")
			r.running.Go(func() { cache.Run(r.Context()) })
			end()
			r.shows(cache, "db", "")
		})
	}
}

func TestAQueryWaitsForTheNextDaemon(t *testing.T) {
	for _, network := range []string{"udp", "tcp"} {
		open := func(left *handover.State) (*Sockets, string) {
			names := &DNS{Node: func(string) (string, bool) { return "192.0.2.1:1", true }}
			resolver := NewResolver(names, nil, "c", 1, slog.New(slog.DiscardHandler))
			s := &Sockets{DNS: names, Address: "127.0.0.1:0", Resolver: resolver}
			address, err := s.Open(left)
			must(t, err)
			return s, address
		}
		first, address := open(nil)
		left, settle := handover.New()
		must(t, first.Suspend(left))
		first.Close()

		conn, err := dns.Dial(network, address)
		must(t, err)
		must(t, conn.WriteMsg(new(dns.Msg).SetQuestion("n1.node.dc.", dns.TypeA)))
		second, _ := open(left)
		_, err = second.Start()
		must(t, err)
		settle()
		must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		reply, err := conn.ReadMsg()
		if err != nil || len(reply.Answer) != 1 || !reply.Answer[0].(*dns.A).A.Equal(net.IPv4(192, 0, 2, 1)) {
			t.Errorf("%s: got %v, %v", network, reply, err)
		}
		conn.Close()
		second.Close()
	}
}
