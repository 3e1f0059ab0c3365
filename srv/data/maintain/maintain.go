// Package maintain is what every node does for /dc/data, whether it leads a data group or not. It scrubs its blocks,
// deletes those that no file references, and answers `dcctl data` on the admin socket.
package maintain

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/storage/block"
)

const (
	// collectEvery is how often a node looks for blocks that no file references, emptyEvery when it is to be emptied.
	collectEvery = time.Hour
	emptyEvery   = 10 * time.Second
	// collectFirst is when it does so after its start: what it held may have been placed elsewhere meanwhile.
	collectFirst = file.KeepFetched + 30*time.Second
	// scrubIdle is how long a node waits between scrubs, and when it has nothing to scrub.
	scrubIdle = time.Minute
	// versionsEvery is how often the first node of a new cluster looks whether it has recorded its version.
	versionsEvery = 20 * time.Millisecond
)

// A Node maintains the block store of one node. All fields but ScrubEvery are required.
type Node struct {
	ID     dc.NodeID
	Store  *block.Store // in the node's directory
	Blocks *data.Blocks // serves all disks
	Files  *client.Data
	// ScrubEvery is how long reading all blocks takes. 0 means data.DefaultScrub, less than 0 never.
	ScrubEvery time.Duration
	// Draining tells whether the node is to be emptied.
	Draining func() bool
	// Planner is open when all nodes know the data planner, as far as VersionsKnown. Both are optional.
	Planner       dc.Gate
	VersionsKnown func() bool
	Log           *slog.Logger
	// Worker says that the store is empty for ever.
	Worker bool

	repairRate atomic.Int64
}

// Usage describes the store.
func (n *Node) Usage() *dcpb.MetaStore {
	s := n.Blocks.Stats()
	// A disk that is away may have the only copy of a block, so the node must not count as empty and be removed.
	return &dcpb.MetaStore{
		UsedBytes: s.Bytes, FreeBytes: s.Free, Blocks: int64(max(s.Blocks, s.DisksAway)),
		RepairRate: n.repairRate.Load(), RepairBytes: s.ForRepair, ShrinkBytes: s.ForShrink,
	}
}

// RefuseOlder sets whether release 0.11 refuses the store.
func (n *Node) RefuseOlder(refuse bool) error { return n.Store.RefuseOlder(refuse) }

// RefusesOlder tells whether it does.
func (n *Node) RefusesOlder() bool { return n.Store.RefusesOlder() }

// Recount has the data groups look for the copies that this node has lost, and tells whether that is done. Asking for
// their status starts a scan unless there was a recent one, so it is done when all have scanned since the loss was
// found, or the hourly scan has had its turn.
func (n *Node) Recount(ctx context.Context, found time.Time) (done bool, err error) {
	if n.Worker {
		return true, nil
	}
	care, err := n.Files.Care(ctx)
	return err == nil && (care.CountedMs > found.UnixMilli() || time.Since(found).Abs() > time.Hour), err
}

// CollectNow deletes all blocks that no file references, also those that are about to be committed.
func (n *Node) CollectNow(ctx context.Context) (deleted int, err error) {
	return n.Blocks.CollectOrphans(ctx, n.Files, 0)
}

// CollectOften deletes blocks that no file references now and then, and often while the node is to be emptied.
func (n *Node) CollectOften(ctx context.Context) {
	due := time.Now().Add(collectFirst)
	for retry.Sleep(ctx, emptyEvery) {
		age := file.OrphanAge
		switch {
		case n.Draining():
			age = file.SettledAge
		case time.Now().Before(due):
			continue
		}
		due = time.Now().Add(collectEvery)
		deleted, err := n.Blocks.CollectOrphans(ctx, n.Files, age)
		unattended.Blocks.Report(ctx, n.Log, "collect unreferenced blocks", err)
		if err != nil && ctx.Err() == nil {
			n.Log.Warn("cannot collect unreferenced blocks", "err", err)
		} else if deleted > 0 {
			n.Log.Info("unreferenced blocks collected", "blocks", deleted)
		}
	}
}

// Scrub reads all blocks, again and again.
func (n *Node) Scrub(ctx context.Context) {
	if n.ScrubEvery < 0 {
		return
	}
	period := cmp.Or(n.ScrubEvery, data.DefaultScrub)
	for ctx.Err() == nil {
		bad, err := n.Blocks.Scrub(ctx, n.ID, period)
		unattended.Blocks.Report(ctx, n.Log, "scrub the blocks", err)
		switch {
		case err != nil && ctx.Err() == nil:
			n.Log.Warn("cannot scrub the blocks", "err", err)
		case bad > 0:
			n.Log.Warn("blocks scrubbed", "bad", bad)
		}
		retry.Sleep(ctx, min(scrubIdle, period))
	}
}

// StartPlanner turns the planner of a new cluster on. Nothing waits for that, and whatever goes wrong leaves it off.
func (n *Node) StartPlanner(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	// Until some node has said what it runs, all is allowed and an older one could join.
	for ctx.Err() == nil && n.VersionsKnown != nil && !n.VersionsKnown() {
		retry.Sleep(ctx, versionsEvery)
	}
	err := cmp.Or(ctx.Err(), n.Planner.Check())
	if err == nil {
		err = n.Files.StartPlanner(ctx)
	}
	if err != nil && dc.KindOf(err) != dc.Unsupported {
		n.Log.Warn("the data planner may be off; see dcctl data planner", "err", err)
	}
}

// WatchMembers returns a data.CareConfig.Watch that follows the nodes at the leader of the meta group.
func WatchMembers(meta *client.Meta) func() func(context.Context) ([]data.Member, error) {
	return CareConfig(meta).Watch
}

// CareConfig returns a configuration that follows the nodes and the other groups at the leader of the meta group.
func CareConfig(meta *client.Meta) (cfg data.CareConfig) {
	var weight atomic.Int64
	cfg.TotalWeight = func() int { return int(weight.Load()) }
	cfg.Watch = func() func(context.Context) ([]data.Member, error) {
		view := meta.NewNodeView()
		return func(ctx context.Context) ([]data.Member, error) {
			changed, err := view.Refresh(ctx)
			weight.Store(int64(view.CopyWeight()))
			members := make([]data.Member, len(changed))
			for i, x := range changed {
				members[i] = data.Member{
					Node: x.ID, Name: x.Name, Up: x.Up, Dead: x.Dead, Drain: x.Drain, Removed: x.Removed,
					Zone: x.Zone, Rack: x.Rack, Store: x.Store, HasStore: x.HasStore, Rate: x.RepairRate,
				}
			}
			return members, err
		}
	}
	return cfg
}
