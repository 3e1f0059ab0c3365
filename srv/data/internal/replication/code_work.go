package replication

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

const (
	// maxSideDebt is how far a node may be beyond its rate when it is one of many that a task needs. They would seldom
	// all be within theirs at the same moment.
	maxSideDebt = 250 * time.Millisecond
	// backupPause is how long no block is converted after a node has said that a backup is running.
	backupPause = 5 * time.Second
	// freedWithin is how long after a conversion its old copy should be deleted, and the space reported.
	freedWithin = 20 * time.Second
)

// A transfer is bytes that one node sends to another.
type transfer struct {
	from, to dc.NodeID
	bytes    int
}

// transfers lists what a task with pieces sends, if its first sources answer.
func (t task) transfers() (all []transfer) {
	first := file.HolderOf(t.sources[0])
	needed := min(first.Code.Data(), len(t.sources))
	if first.Code == 0 || !t.converts && first.Index == file.HolderOf(t.made[0]).Index {
		needed = 1
	}
	for _, e := range t.sources[:needed] {
		all = append(all, transfer{nodeOf(e), t.target, recordBytes(e, t.blockBytes)})
	}
	for _, e := range t.made {
		all = append(all, transfer{t.target, nodeOf(e), recordBytes(e, t.blockBytes)})
	}
	return slices.DeleteFunc(all, func(x transfer) bool { return x.from == x.to })
}

// chooseSourcesLocked orders the sources of a task with pieces: that of its lane, and then the least busy. It names a
// node that the task has to wait for, or returns 0.
func (c *Manager) chooseSourcesLocked(t *task, lane dc.NodeID, now time.Time, reserved map[dc.NodeID]bool) dc.NodeID {
	if t.made == nil {
		return 0
	}
	load := func(e dc.NodeID) time.Duration {
		if nodeOf(e) == lane {
			return -1
		}
		return c.nodes[nodeOf(e)].send.bucket.Debt(now)
	}
	t.sources = slices.Clone(t.sources)
	slices.SortFunc(t.sources, func(a, b dc.NodeID) int { return cmp.Compare(load(a), load(b)) })
	for _, x := range t.transfers() {
		if reserved[x.from] || load(x.from) > maxSideDebt {
			return x.from
		}
		if reserved[x.to] || x.to != t.target && c.nodes[x.to].receive.bucket.Debt(now) > maxSideDebt {
			return x.to
		}
	}
	return 0
}

// chargeLocked counts a task with pieces against the rates and the space of its nodes.
func (c *Manager) chargeLocked(t task, now time.Time) {
	for _, x := range t.transfers() {
		c.nodes[x.from].send.spend(now, x.bytes, c.nodeRate(x.from))
		c.nodes[x.to].receive.spend(now, x.bytes, c.nodeRate(x.to))
	}
	c.expectLocked(t, 1)
}

func (c *Manager) expectLocked(t task, sign int) {
	if t.converts && len(t.was) == 1 {
		c.codingSingle += sign
	}
	for _, e := range t.made {
		c.nodes[nodeOf(e)].coming += int64(sign * recordBytes(e, t.blockBytes))
	}
}

// order is what the target of a task is asked for.
func (t task) order() file.Fetch {
	f := file.Fetch{Block: t.block, Bytes: t.blockBytes, From: t.sources, Uncompressed: t.layout.Uncompressed()}
	f.Reserve = t.reserve
	switch {
	case t.converts:
		f.Deliver, f.Copies = t.made, t.layout.Replicas()
	case t.made != nil:
		f.Block = recordOf(t.block, t.made[0]).Block
	default:
		f.From = drop(t.from, t.target)
	}
	return f
}

// secure has each node fetch what was delivered to it, without a source. It thus reads the record back, verifies and
// syncs it, and keeps it until the row can name it. secure selects the tasks for which all nodes have done so.
func (c *Manager) secure(ctx context.Context, b *batch, which []int, outcomes []outcome) (safe []int, failure error) {
	records, tasks := map[dc.NodeID][]file.Fetch{}, map[dc.NodeID][]int{}
	for _, i := range which {
		if t := b.tasks[i]; t.converts && t.noGain == 0 {
			for _, e := range t.made {
				r := recordOf(t.block, e)
				records[r.Node] = append(records[r.Node], file.Fetch{Block: r.Block, Bytes: t.blockBytes})
				tasks[r.Node] = append(tasks[r.Node], i)
			}
		}
	}
	var asking sync.WaitGroup
	for n := range records {
		asking.Go(func() {
			each, err := c.cfg.Stores.FetchBlocks(ctx, n, records[n])
			c.mu.Lock()
			defer c.mu.Unlock()
			if err != nil {
				each = slices.Repeat([]error{err}, len(records[n]))
			}
			if !slices.Contains(each, nil) {
				c.avoidLocked(n)
			}
			for at, i := range tasks[n] {
				if each[at] != nil {
					failure, outcomes[i], b.tasks[i].failedOn = each[at], taskMisplaced, n
				}
			}
		})
	}
	asking.Wait()
	return slices.DeleteFunc(which, func(i int) bool { return outcomes[i] == taskMisplaced }), failure
}

// abandon orders the deletion of what failed conversions may have delivered, with moves that are too late to count.
// If that fails too, the nodes' own scans find the records.
func (c *Manager) abandon(ctx context.Context, b *batch, outcomes []outcome) {
	late := &command.DataRelocate{}
	for i, t := range b.tasks {
		if t.converts && outcomes[i] == taskMisplaced {
			move := &command.DataMove{Block: t.block.Bytes(), Now: dc.ConvertIDs[uint64](t.made)}
			late.Moves = append(late.Moves, move)
		}
	}
	if len(late.Moves) > 0 {
		_, _ = c.relocate(ctx, late)
	}
}

// toConvert reads the next page of the walk for classCode. It returns all its ids, and those to convert.
func (c *Manager) toConvert(after file.BlockID) (ids, found []file.BlockID, _ error) {
	page, err := c.rows(after, nil, scanPage)
	for _, h := range page {
		ids = append(ids, h.Block)
		if h.needsConversion() {
			found = append(found, h.Block)
		}
	}
	return ids, found, err
}
