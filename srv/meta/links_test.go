package meta

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func TestOnlyLinksBetweenRunningNodesAreShown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		term := &term{beats: map[dc.NodeID]*beat{}}
		v := &view{nodes: []viewNode{{id: 1}, {id: 2}}}
		for i, step := range []struct {
			seconds int
			running bool // node 2, which node 1 cannot reach
			want    int
		}{{1, true, 1}, {4, false, 0}, {4, true, 0}, {2, true, 1}} {
			for range step.seconds {
				time.Sleep(time.Second)
				requests := map[dc.NodeID]*dcpb.MetaHeartbeatRequest{
					1: {UptimeMs: 60_000, Links: []*dcpb.AdminLink{{To: 2, State: dcpb.LinkUnreachable}}},
				}
				if step.running {
					requests[2] = &dcpb.MetaHeartbeatRequest{UptimeMs: 60_000}
				}
				for n, req := range requests {
					b := newBeat(0, req)
					b.follow(term.beats[n])
					term.beats[n] = b
				}
			}
			if got := term.linksLocked(v, nil); len(got) != step.want {
				t.Errorf("step %d: got links %v, want %d", i, got, step.want)
			}
		}
	})
}

func TestANodeWhoseHeartbeatsCannotArriveIsNamedByItsComplaint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := newBeat(0, &dcpb.MetaHeartbeatRequest{UptimeMs: 60_000})
		own.follow(nil)
		term := &term{beats: map[dc.NodeID]*beat{1: own}}
		complaints := []*dcpb.AdminLink{{From: 2, To: 1, State: dcpb.LinkUnreachable}}
		if got := term.linksLocked(&view{}, complaints); len(got) != 1 {
			t.Errorf("got links %v, want %v", got, complaints)
		}
	})
}

func TestBothDirectionsAreShownForANodeThatIsCutOffFromThisOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		links := []*dcpb.AdminLink{{To: 2, State: dcpb.LinkUnreachable}, {To: 5, State: dcpb.LinkUnreachable}}
		own := newBeat(0, &dcpb.MetaHeartbeatRequest{UptimeMs: 60_000, Links: links})
		own.follow(nil)
		term := &term{beats: map[dc.NodeID]*beat{1: own}}
		relayed := &dcpb.AdminLink{From: 2, To: 1, State: dcpb.LinkUnreachable}
		toDead := &dcpb.AdminLink{From: 2, To: 5, State: dcpb.LinkUnreachable}
		v := &view{nodes: []viewNode{{id: 1}, {id: 2}}}
		got := term.linksLocked(v, []*dcpb.AdminLink{relayed, toDead, relayed})
		if len(got) != 2 || got[0] != relayed || got[1].From != 1 || got[1].To != 2 {
			t.Errorf("got links %v, want those between nodes 1 and 2", got)
		}
	})
}

func TestNoLeadershipGoesToANodeThatOthersCannotReach(t *testing.T) {
	for _, c := range []struct {
		from  []dc.NodeID
		moves int
	}{{nil, 1}, {[]dc.NodeID{3}, 1}, {[]dc.NodeID{1}, 0}, {[]dc.NodeID{3, 4}, 0}} {
		v := &view{
			nodes:      []viewNode{{id: 1, up: true}, {id: 2, up: true}, {id: 3, up: true}},
			groups:     []viewGroup{{id: 5, desired: []dc.NodeID{1, 2, 3}, leader: 1, prefer: 2, settled: true}},
			faultyFrom: map[dc.NodeID][]dc.NodeID{2: c.from},
		}
		if got := v.spread(); len(got) != c.moves {
			t.Errorf("unreachable for %v: got moves %v, want %d", c.from, got, c.moves)
		}
	}
}
