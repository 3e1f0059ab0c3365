package ctl

import (
	"strings"
	"testing"

	"missingos/srv/dcpb"
)

// threeHealthyNodes is the status of nodes a, b and c with one group.
func threeHealthyNodes() *dcpb.AdminStatusReply {
	st := &dcpb.AdminStatusReply{Groups: []*dcpb.AdminGroup{{Id: 1, Name: "meta", Leader: 1, Commit: 1000}}}
	for i, name := range []string{"a", "b", "c"} {
		id := uint64(i + 1)
		st.Nodes = append(st.Nodes, &dcpb.AdminNode{Id: id, Name: name, State: "up", Version: "0.16.0", SeenMs: 1})
		st.Groups[0].Replicas = append(st.Groups[0].Replicas,
			&dcpb.AdminReplica{Node: id, Role: "voter", Health: "ok", Applied: 998})
	}
	st.Nodes = append(st.Nodes, &dcpb.AdminNode{Id: 4, Name: "gone", State: "removed", Version: "0.9.0"})
	return st
}

func TestARestartNeedsEveryOtherNodeAndReplica(t *testing.T) {
	type status = *dcpb.AdminStatusReply
	for _, c := range []struct {
		harm   func(status)
		want   string
		aboutC bool // it does not keep c itself from being restarted
	}{
		{func(status) {}, "", true},
		{func(st status) { st.Nodes[0].State = "draining" }, "", true},
		{func(st status) { st.Stale = true }, "no quorum", false},
		{func(st status) { st.Groups[0].Leader = 0 }, "meta has no leader", false},
		{func(st status) { st.Nodes[1].State = "down" }, "node b is down", false},
		{func(st status) { st.Nodes[2].State = "down" }, "node c is down", true},
		{func(st status) { st.Groups[0].Replicas[1].Health = "behind" }, "on b is not healthy: behind", false},
		{func(st status) { st.Groups[0].Replicas[2].Health = "rebuilding" }, "on c is not healthy", true},
		{func(st status) { st.Groups[0].Replicas[1].Role = "non-voter" }, "are changing", false},
		{func(st status) { st.Links = []*dcpb.AdminLink{{From: 1, To: 3, State: "slow"}} }, "finds node c slow", true},
	} {
		st := threeHealthyNodes()
		c.harm(st)
		if got := unhealthy(st, 0); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("got %q, want %q", got, c.want)
		}
		if got := unhealthy(st, 3); (got == "") != c.aboutC {
			t.Errorf("%q, without c: got %q", c.want, got)
		}
	}
}

func TestARestartedNodeMustReportAgainAndCatchUp(t *testing.T) {
	st, r := threeHealthyNodes(), &recovery{node: 3}
	c, replica := st.Nodes[2], st.Groups[0].Replicas[2]
	for i, step := range []struct {
		change func()
		want   string
	}{
		{func() {}, "has not reported"},
		{func() {}, "has not reported"},
		{func() { c.SeenMs, replica.Applied = 2, 500 }, "catching up"},
		{func() { replica.Applied, st.Nodes[1].State = 998, "down" }, "b is down"},
		{func() { st.Groups[0].Commit, st.Nodes[1].State = 2000, "up" }, ""}, // the target does not move
	} {
		step.change()
		if got := r.waitsFor(st); !strings.Contains(got, step.want) || (got == "") != (step.want == "") {
			t.Errorf("step %d: got %q, want %q", i, got, step.want)
		}
	}
}

func TestTheNextStepOfAnUpgrade(t *testing.T) {
	st := threeHealthyNodes()
	check := func(want string) {
		t.Helper()
		if got := upgradeNextStep(st); !strings.HasPrefix(got, want) || (got == "") != (want == "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	check("Next: run `dcctl upgrade finalize`")
	st.Nodes[2].State = "down"
	check("Next: start c.")
	st.Nodes[0].Version, st.Nodes[2].Version = "0.14.0", "0.14.0"
	check("Next: stop all nodes, install 0.16.0")
	st.Nodes[0].Version, st.Nodes[2].Version = "0.15.0", "0.15.0"
	check("Next: install 0.16.0 on a, c and")
	st.Finalized, st.FormatVersion = true, "0.15.0" // as a daemon of 0.15 says
	check("Next: install 0.16.0 on a, c and")
	st.FormatVersion = "0.16.0"
	check("")
}
