package client

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// NodeState is a node as the meta group's leader sees it. Values can be compared with ==.
type NodeState struct {
	ID         dc.NodeID
	Name       string
	Zone, Rack string
	Up         bool // heard in the last few seconds; a new leader has heard nobody for a moment
	Dead       bool // silent for longer than the grace period
	Drain      bool
	Removed    bool
	// Store is the space of the node's block store, to within one percent. It is valid if HasStore, which is false
	// while the node or the leader runs a version that does not report it.
	Store    file.Store
	HasStore bool
	// RepairRate is how many bytes a second the node can spare for copies of blocks; 0 if it does not say.
	RepairRate int64
}

// NodeView keeps the state of all nodes at a cost that is proportional to their changes. Its first Refresh, and the
// first with each new leader, transfers all nodes: it is meant for the leaders of groups, not for every node.
// It is not safe for concurrent use.
type NodeView struct {
	meta       *Meta
	cursor     *dcpb.MetaCursor
	nodes      map[dc.NodeID]NodeState
	copyWeight int
}

// NewNodeView makes an empty view.
func (m *Meta) NewNodeView() *NodeView {
	return &NodeView{meta: m, nodes: map[dc.NodeID]NodeState{}}
}

// Refresh asks the leader once and returns the nodes that differ from what the view held, in no order. Nodes never
// vanish; they become Removed. After an error the nodes are unchanged.
func (v *NodeView) Refresh(ctx context.Context) ([]NodeState, error) {
	reply, err := v.meta.nodeChanges(ctx, v.cursor)
	v.copyWeight = int(reply.GetCopyWeight())
	if err != nil {
		return nil, err
	}
	v.cursor = reply.Cursor
	var changed []NodeState
	for _, n := range reply.Nodes {
		state := NodeState{
			ID: dc.NodeID(n.Id), Name: n.Name, Zone: n.Zone, Rack: n.Rack,
			Up: n.Up, Dead: n.Dead, Drain: n.Drain, Removed: n.Removed,
		}
		if s := n.Store; s != nil {
			state.Store, state.HasStore = file.Store{Used: s.UsedBytes, Free: s.FreeBytes, Blocks: s.Blocks}, true
			state.Store.ForRepair, state.Store.ForShrink = s.RepairBytes, s.ShrinkBytes
			state.RepairRate = s.RepairRate
		}
		if v.nodes[state.ID] != state {
			v.nodes[state.ID] = state
			changed = append(changed, state)
		}
	}
	return changed, nil
}

// CopyWeight is the sum of the data groups' claims to the nodes' repair rates, or 0 if the last Refresh did not get it.
func (v *NodeView) CopyWeight() int { return v.copyWeight }

// Node gives one node as of the last Refresh.
func (v *NodeView) Node(id dc.NodeID) (NodeState, bool) {
	n, ok := v.nodes[id]
	return n, ok
}

// nodeChanges falls back to the whole status if the leader is too old to know the call.
func (m *Meta) nodeChanges(ctx context.Context, after *dcpb.MetaCursor) (*dcpb.MetaNodeChangesReply, error) {
	var reply *dcpb.MetaNodeChangesReply
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).NodeChanges(ctx, &dcpb.MetaNodeChangesRequest{Header: h, Cursor: after})
		return err
	}
	if err := m.c.Query(ctx, dc.MetaGroup, call); !errors.Is(err, dc.Unsupported) {
		return reply, err
	}
	status, err := m.ClusterStatus(ctx)
	if err != nil {
		return nil, err
	}
	reply = &dcpb.MetaNodeChangesReply{}
	for _, n := range status.Nodes {
		reply.Nodes = append(reply.Nodes, &dcpb.MetaNodeState{
			Id: n.Id, Name: n.Name, Zone: n.Labels["zone"], Rack: n.Labels["rack"],
			Up: n.State == "up" || n.State == "draining", Dead: n.Dead, Drain: n.Drain, Removed: n.State == "removed",
		})
	}
	return reply, nil
}
