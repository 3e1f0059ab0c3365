package client

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// Planner tells what the planner of groups and slots does.
func (d *Data) Planner(ctx context.Context) (out *dcpb.DataPlannerReply, err error) {
	err = d.first().query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Planner(ctx, &dcpb.DataPlannerRequest{Header: h})
		return err
	})
	return out, err
}

// SetPlanner turns the planner off, or on.
func (d *Data) SetPlanner(ctx context.Context, off bool) error {
	return d.switchPlanner(ctx, off, false)
}

// StartPlanner turns the planner of a new cluster on, unless an operator has been quicker and turned it off.
func (d *Data) StartPlanner(ctx context.Context) error { return d.switchPlanner(ctx, false, true) }

func (d *Data) switchPlanner(ctx context.Context, off, founding bool) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	id, err := d.first().find(ctx)
	if err != nil {
		return err
	}
	return d.c.Mutate(ctx, id, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewDataClient(cc).Planner(ctx, &dcpb.DataPlannerRequest{Header: h, Off: &off, Founding: founding})
		return err
	})
}

// IsFirst tells whether g is known to be data/0. It does not block.
func (d *Data) IsFirst(g dc.GroupID) bool {
	id, err := d.c.Group(d.first().name)
	return err == nil && id == g
}

// Room tells how many nodes could take a new data group, and how many groups, from data/0 on, have all their replicas.
func (d *Data) Room(ctx context.Context) (nodes, whole int, err error) {
	return d.wholeGroups(ctx, 0)
}

// Weigh asks a group for the load of its slots, or for their inodes: then ctx must allow for reading them all.
func (d *Data) Weigh(ctx context.Context, group int, inodes bool) (out *dcpb.DataWeighReply, err error) {
	err = d.groups[group].patiently(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Weigh(ctx, &dcpb.DataWeighRequest{Header: h, Inodes: inodes})
		return err
	})
	return out, err
}

// Grow is [Data.Spread] for the planner. It leaves which directories are spread as it is, and adds no group if by then that is none or the planner is off: dc.Conflict.
func (d *Data) Grow(ctx context.Context, groups int) error {
	return d.spreadDirs(ctx, groups, "", true)
}

// TryMove is one attempt of [Data.Move], as each may freeze the slot for seconds. It asks again only after a node has said that it does not lead.
func (d *Data) TryMove(ctx context.Context, slot, from, to int) error {
	return d.groups[from].patiently(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
		err := rpc.FromStatus(moveCall(slot, to)(ctx, s, h))
		if dc.KindOf(err) == dc.Unavailable {
			return dc.Errorf(dc.Again, "", "", "%v", err)
		}
		return err
	})
}
