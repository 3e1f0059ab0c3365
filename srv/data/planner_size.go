package data

import (
	"context"
	"fmt"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A splitter is a [Fleet] that can split slots. client.Data is one.
type splitter interface {
	Split(ctx context.Context, slot int, weight int64, progress func(into int, got int64)) (int, error)
}

// evenSizes adds groups if those that exist are full, or else moves files out of the largest that has some to spare.
func (p *planner) evenSizes(ctx context.Context, v *survey, all []*dcpb.DataSpaceReply) error {
	weights := make([]int64, len(all))
	for i, g := range all {
		weights[i] = v.weight(g.Inodes, g.Used)
	}
	p.used, p.sized = false, time.Now()
	if v.needsGroup(weights) {
		if p.mayAddGroups() {
			return p.spread(ctx, len(all)+1)
		}
		p.used = p.share.GetDirs() != file.SpreadNone // it tries again after its rest
	}
	heavy, to := v.heavy(weights)
	for _, from := range heavy {
		slots, err := p.weigh(ctx, v, from, all[from].Inodes)
		if err != nil {
			p.used = true
			return err
		}
		gap := weights[from] - weights[to]
		if m, ok := v.shedSize(from, to, gap, slots); ok {
			return p.move(ctx, m)
		}
		if slot, ok := v.toSplit(gap, slots); ok {
			return p.splitAndMove(ctx, shift{slot, from, to, "size"})
		}
		// A slot that rests now may be fit later, even if nobody calls meanwhile.
		p.used = p.used || slices.ContainsFunc(v.resting, func(slot uint16) bool { return slots[slot] > 0 })
	}
	return nil
}

// weigh returns the weights of the slots of a group that has so many inodes.
func (p *planner) weigh(ctx context.Context, v *survey, group int, inodes int64) (map[uint16]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout*time.Duration(1+inodes/inodesPerTimeout))
	defer cancel()
	out, err := p.cfg.Fleet.Weigh(ctx, group, true)
	weights := map[uint16]int64{}
	for _, u := range out.GetSlots() {
		weights[uint16(u.Slot)] = v.weight(u.Inodes, u.Bytes)
	}
	return weights, err
}

// splitAndMove moves the oldest files of a slot. After a failure the slot rests, so it is not split again and again.
func (p *planner) splitAndMove(ctx context.Context, m shift) error {
	what := fmt.Sprintf("split slot %d, and move its oldest files from data/%d to data/%d", m.slot, m.from, m.to)
	return p.change(ctx, what, moveTimeout, func(ctx context.Context) error {
		fleet, ok := p.cfg.Fleet.(splitter)
		if !ok {
			p.moved[m.slot] = time.Now()
			return dc.Errorf(dc.Unsupported, "data split", "", "PlannerConfig.Fleet cannot split slots")
		}
		into, err := fleet.Split(ctx, int(m.slot), p.cfg.Full/splitPart, nil)
		if err == nil {
			err = p.cfg.Fleet.TryMove(ctx, into, m.from, m.to)
			p.moved[uint16(into)] = time.Now()
		}
		if err != nil {
			p.moved[m.slot] = time.Now()
		}
		return err
	})
}
