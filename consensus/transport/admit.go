package transport

import (
	"context"

	"missingos/srv/dc"
)

// A Roster is a Replica that says which nodes may call it. A Replica that is no Roster accepts every node.
type Roster interface {
	// Standing tells what n is to this replica. It blocks only while the replica starts.
	Standing(ctx context.Context, n dc.NodeID) (Standing, error)
}

// Standing is what a replica knows of a calling node.
type Standing int

// The standings, from least to most trusted.
const (
	// Outsider is not named for the group, and the replica has a live leader, so it would know of a new member.
	Outsider Standing = iota
	// Unknown is not named for the group, but the replica has no live leader and may be out of date.
	Unknown
	// Followed is not named for the group, but is the leader from which the replica is catching up.
	Followed
	// Named is named for the group by its configuration or by the cluster map.
	Named
)

// admit finds the group that a request is for, and refuses a sender whose standing is below least.
//
// A replica that is empty or was away learns the present members only from their leader, and may have to elect that
// leader first. The calls needed for this pass Unknown as least. The sender is then called back, and accepted if it has
// a replica of the group with a log. Progress must never pass Unknown, or two nodes would keep calling each other back.
func (t *Transport) admit(ctx context.Context, from, group uint64, least Standing) (*Lane, error) {
	l, err := t.lane(ctx, from, group)
	if err != nil {
		return nil, err
	}
	roster, ok := l.replica.(Roster)
	if !ok {
		return l, nil
	}
	n := dc.NodeID(from)
	standing, err := roster.Standing(ctx, n)
	if err != nil {
		return nil, err
	}
	if standing < least || standing == Unknown && !t.hasLog(ctx, n, l.group) {
		return nil, dc.Errorf(dc.Denied, "raft", l.group.String(),
			"node %s does not know node %s as a member of the group", t.cfg.Node, n)
	}
	return l, nil
}

// hasLog asks n whether it has a replica of g that is not empty.
func (t *Transport) hasLog(ctx context.Context, n dc.NodeID, g dc.GroupID) bool {
	p, err := t.Progress(ctx, n, g)
	return err == nil && p.LastIndex > 0
}
