package ctl

import (
	"fmt"

	"missingos/srv/dcpb"
)

// unhealthy gives the first reason why the cluster could not do without any one node, or "". What is wrong with the
// node except does not count.
func unhealthy(st *dcpb.AdminStatusReply, except uint64) string {
	if st.Stale {
		return "the meta group has no quorum"
	}
	names := map[uint64]string{}
	for _, n := range st.Nodes {
		if names[n.Id] = n.Name; n.State == "down" && n.Id != except && !n.Worker {
			return fmt.Sprintf("node %s is down", n.Name)
		}
	}
	for _, l := range st.Links {
		if l.From != except && l.To != except {
			return fmt.Sprintf("node %s finds node %s %s", names[l.From], names[l.To], l.State)
		}
	}
	for _, g := range st.Groups {
		if g.Leader == 0 {
			return fmt.Sprintf("group %s has no leader", g.Name)
		}
		for _, r := range g.Replicas {
			switch {
			case r.Node == except:
			case r.Role != "voter":
				return fmt.Sprintf("the members of group %s are changing: %s", g.Name, g.Change)
			case r.Health != "ok":
				return fmt.Sprintf("the replica of group %s on %s is not healthy: %s", g.Name, names[r.Node], r.Health)
			}
		}
	}
	return ""
}

// A recovery follows the status of the cluster from when a restarted node answers until it has caught up.
type recovery struct {
	node  uint64
	alone bool // no other restart follows, so the other nodes do not matter

	seenMs     int64             // of the node's last heartbeat
	heartbeats int               // seen so far
	targets    map[uint64]uint64 // by group, what was committed when the node was back
}

const (
	// freshHeartbeats is how many of a node's heartbeats must show in the status before that surely describes the new
	// run: the first may be from before the restart.
	freshHeartbeats = 2
	// caughtUpSlack allows for the empty entries of elections, which a follower does not count as applied.
	caughtUpSlack = 64
)

// waitsFor takes the next status and says what is missing, or "".
func (r *recovery) waitsFor(st *dcpb.AdminStatusReply) string {
	n := nodeWithID(st, r.node)
	if st.Stale || n == nil {
		return "the meta group has no quorum"
	}
	if n.SeenMs != r.seenMs && n.SeenMs != 0 {
		r.seenMs = n.SeenMs
		r.heartbeats++
	}
	if r.heartbeats < freshHeartbeats {
		return fmt.Sprintf("node %s has not reported yet", n.Name)
	}
	if reason := unhealthy(st, 0); reason != "" && !r.alone {
		return reason
	}
	if r.targets == nil {
		r.targets = map[uint64]uint64{}
		for _, g := range st.Groups {
			r.targets[g.Id] = g.Commit
		}
	}
	for _, g := range st.Groups {
		for _, replica := range g.Replicas {
			behind := replica.Health != "ok" || replica.Applied+caughtUpSlack < r.targets[g.Id]
			if replica.Node == r.node && behind {
				return fmt.Sprintf("the replica of group %s on %s is catching up", g.Name, n.Name)
			}
		}
	}
	return ""
}
