package client

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// Groups tells what each data group holds, by their numbers; with slots also how many inodes each of its slots has.
func (d *Data) Groups(ctx context.Context, slots bool) ([]*dcpb.DataSpaceReply, error) {
	for {
		first, err := d.first().state(ctx, slots)
		if err != nil {
			return nil, err
		}
		all := make([]*dcpb.DataSpaceReply, max(first.Groups, 1))
		all[0] = first
		err = d.each(1, len(all), func(g *dataGroup) (err error) {
			all[g.number], err = g.state(ctx, slots)
			return err
		})
		// One that knows of more may have given a slot to them.
		if err != nil || !slices.ContainsFunc(all, func(g *dcpb.DataSpaceReply) bool { return g.Groups > first.Groups }) {
			return all, err
		}
	}
}

// Spread has new directories spread over a number of groups, which are made if need be, and waits until each has all its replicas. groups 0 is as many as there are, or
// the first time as there are nodes, unless none are spread. dirs is file.SpreadTop or its like; empty: as before. It can be repeated, whatever became of it.
func (d *Data) Spread(ctx context.Context, groups int, dirs string) error {
	return d.spreadDirs(ctx, groups, dirs, false)
}

func (d *Data) spreadDirs(ctx context.Context, groups int, dirs string, planned bool) error {
	const op = "data spread"
	now, err := d.first().state(ctx, false)
	if err != nil {
		return err
	}
	groups, dirs = cmp.Or(groups, int(now.Groups)), cmp.Or(dirs, now.Dirs, file.SpreadTop)
	if dirs == file.SpreadNone {
		groups = cmp.Or(groups, 1)
	}
	switch {
	case !slices.Contains([]string{file.SpreadTop, file.SpreadAll, file.SpreadNone}, dirs):
		return dc.Errorf(dc.Invalid, op, dirs, "the directories to spread must be %s, %s or %s",
			file.SpreadTop, file.SpreadAll, file.SpreadNone)
	case groups < int(now.Groups) || groups > file.MaxGroups:
		return dc.Errorf(dc.Invalid, op, "", "there are %d groups; the number cannot shrink or exceed %d (MaxGroups)",
			max(now.Groups, 1), file.MaxGroups)
	case groups == 0 || groups > int(now.Groups):
		if groups, err = d.makeGroups(ctx, groups, planned); err != nil {
			return err
		}
	}
	tell := func(from, to, groups int, dirs string) error {
		return d.each(from, to, func(g *dataGroup) error {
			return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
				_, err := s.Spread(ctx, &dcpb.DataSpreadRequest{Header: h, Number: uint32(g.number), Groups: uint32(groups), Dirs: dirs, Planned: planned})
				return err
			})
		})
	}
	// Each knows its number before it is used, and data/0 knows of each before it can have a block.
	if err := tell(1, groups, 0, dirs); err != nil {
		return err
	}
	if err := tell(0, 1, groups, dirs); err != nil {
		return err
	}
	// The others are told what data/0 has now: the planner and an operator may both be at it.
	if now, err = d.first().state(ctx, false); err != nil {
		return err
	}
	return tell(1, int(now.Groups), int(now.Groups), now.Dirs)
}

// makeGroups waits until the first want groups are whole; 0 is one for each node. It tells how many that is.
// Only the planner, which goes by size too, may want more groups than there are nodes.
func (d *Data) makeGroups(ctx context.Context, want int, planned bool) (int, error) {
	for ask := 0; ; ask = want { // at first nothing is made
		nodes, whole, err := d.wholeGroups(ctx, ask)
		if err != nil {
			return 0, err
		}
		if want = cmp.Or(want, min(nodes, file.MaxGroups)); nodes == 0 || want > nodes && !planned {
			return 0, dc.Errorf(dc.Invalid, "data spread", "",
				"only %d nodes are up and have free space: there cannot be more groups than that", nodes)
		}
		if whole >= want {
			return want, nil
		}
		if !retry.Sleep(ctx, retry.Around(maxBackoff)) {
			return 0, dc.Errorf(dc.KindOf(ctx.Err()), "data spread", "",
				"%d of %d groups have all their replicas; see dcctl status, and try again", whole, want)
		}
	}
}

// wholeGroups is [Data.Room], after meta has made the first want groups.
func (d *Data) wholeGroups(ctx context.Context, want int) (nodes, whole int, err error) {
	var out *dcpb.MetaGroupsReply
	err = d.c.Query(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		out, err = dcpb.NewMetaClient(cc).DataGroups(ctx, &dcpb.MetaGroupsRequest{Header: h, Want: uint32(want)})
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	for ; whole < file.MaxGroups; whole++ {
		if id, err := d.c.Group(d.groups[whole].name); err != nil || !slices.Contains(out.Groups, uint64(id)) {
			break
		}
	}
	return int(out.Nodes), whole, nil
}

// Move moves a slot to a group, and returns when that serves it. ctx must allow for copying it; when ctx ends the move is called off, unless it has been decided.
func (d *Data) Move(ctx context.Context, slot, to int) error {
	if err := d.checkSlot(ctx, "data move", slot); err != nil {
		return err
	}
	return d.follow(ctx, file.FirstIno(uint16(slot)), func(ctx context.Context, g *dataGroup) error {
		return g.patiently(ctx, moveCall(slot, to))
	})
}

// checkSlot refuses a slot about which there is no group to ask.
func (d *Data) checkSlot(ctx context.Context, op string, slot int) error {
	asking, cancel := context.WithTimeout(ctx, 2*dc.OpTimeout) // without a majority, it is not for ctx to end the wait
	now, err := d.first().state(asking, false)
	if cancel(); err != nil {
		return err
	}
	slots := file.MaxSlots
	if d.c.cfg.Formats.Check(dc.Format014) != nil { // replicas of 0.13 would store another refusal than later ones
		slots = file.Slots
	}
	if slot < 0 || slot >= slots || file.FirstGroup(uint16(slot)) >= max(int(now.Groups), 1) {
		return dc.Errorf(dc.Invalid, op, "", "there is no slot %d; see dcctl data slots", slot)
	}
	return nil
}

func moveCall(slot, to int) dataCall {
	return func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
		_, err := s.Move(ctx, &dcpb.DataMoveRequest{Header: h, Slot: uint32(slot), To: uint32(to)})
		return err
	}
}

// Command has a group apply a command, once, for the leader of another. After dc.WrongEpoch [Data.GroupOf] knows what that group knows.
func (d *Data) Command(ctx context.Context, group int, command []byte) (result []byte, err error) {
	ctx = dc.WithPrincipal(ctx, dc.System(d.c.Node()))
	g := &d.groups[group]
	id, err := g.find(ctx)
	if err != nil {
		return nil, err
	}
	err = d.leaders.Mutate(ctx, id, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		out, err := dcpb.NewDataClient(cc).Command(ctx, &dcpb.DataCommandRequest{Header: h, Command: command})
		result = out.GetResult()
		return err
	})
	if dc.KindOf(err) == dc.WrongEpoch {
		_, _ = g.state(ctx, false) // or it is refused once more
	}
	return result, err
}

// Knows tells whether one half of a name is there, whose directory and inode may lie in two groups.
func (d *Data) Knows(ctx context.Context, q *dcpb.DataKnowsRequest) (known bool, err error) {
	holder := file.Ino(q.Ino)
	if q.Entry {
		holder = file.Ino(q.Dir)
	}
	err = d.query(dc.WithPrincipal(ctx, dc.System(d.c.Node())), holder, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
		q.Header = h
		out, err := s.Knows(ctx, q)
		known = out.GetKnown()
		return err
	})
	return known, err
}
