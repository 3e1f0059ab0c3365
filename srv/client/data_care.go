package client

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	maxMoved      = 4096 // blocks whose new places are remembered
	maxReported   = 4096 // copies that were reported lately
	reportAgain   = 30 * time.Second
	reportTimeout = 5 * time.Second
	haveTimeout   = 5 * time.Second
	fetchTimeout  = 45 * time.Second // of one batch; below file.RelocateWithin
)

// movedBlocks remembers where blocks are that were not where their readers thought.
type movedBlocks struct {
	mu    sync.Mutex
	nodes map[file.BlockID][]dc.NodeID
	told  map[file.BlockID]bool // by Data.Outdated
}

func (m *movedBlocks) where(id file.BlockID) ([]dc.NodeID, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	nodes, ok := m.nodes[id]
	return nodes, ok
}

func (m *movedBlocks) note(id file.BlockID, nodes []dc.NodeID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.nodes == nil || len(m.nodes) >= maxMoved {
		m.nodes, m.told = map[file.BlockID][]dc.NodeID{}, map[file.BlockID]bool{}
	}
	m.nodes[id] = nodes
	delete(m.told, id)
}

// Outdated tells, once, that a read has found an extent's block converted, or its pieces moved. The same is then likely
// of the file's other blocks, so the caller should fetch the extents again.
func (d *Data) Outdated(e file.Extent) bool {
	m := &d.moved
	m.mu.Lock()
	defer m.mu.Unlock()
	now, known := m.nodes[e.Block]
	if !known || m.told[e.Block] || slices.Equal(now, e.Nodes) || !file.Coded(now) && !file.Coded(e.Nodes) {
		return false
	}
	m.told[e.Block] = true
	return true
}

// badCopies remembers what was reported a moment ago.
type badCopies struct {
	mu sync.Mutex
	at map[file.BadCopy]time.Time
}

// news gives those of bad that were not reported lately.
func (b *badCopies) news(bad []file.BadCopy) []file.BadCopy {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.at == nil || len(b.at) > maxReported {
		b.at = map[file.BadCopy]time.Time{}
	}
	var fresh []file.BadCopy
	for _, x := range bad {
		if time.Since(b.at[x]) > reportAgain {
			b.at[x] = time.Now()
			fresh = append(fresh, x)
		}
	}
	return fresh
}

// suspectCopies reports copies that could not be read, without waiting for it.
func (d *Data) suspectCopies(bad []file.BadCopy) {
	if bad = d.bad.news(bad); len(bad) == 0 || d.cfg.Worker { // no leader takes a worker's word
		return
	}
	d.writes.Go(func() {
		ctx, cancel := context.WithTimeout(dc.WithPrincipal(context.Background(), dc.System(d.c.Node())), reportTimeout)
		defer cancel()
		if err := d.ReportBad(ctx, bad); err != nil {
			d.c.cfg.Log.Debug("cannot report bad copies of blocks", "err", err)
		}
	})
}

// ReportBad tells the leaders of copies that are damaged or missing, file.MaxBad at most. Each looks at those of its own blocks.
func (d *Data) ReportBad(ctx context.Context, bad []file.BadCopy) error {
	var told []*dcpb.DataBad
	for _, b := range bad[:min(len(bad), file.MaxBad)] {
		told = append(told, &dcpb.DataBad{Block: b.Block.Bytes(), Node: uint64(b.Node)})
	}
	if _, err := d.first().state(ctx, false); err != nil { // it tells how many there are
		return err
	}
	return d.each(0, d.places.count(), func(g *dataGroup) error {
		return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
			_, err := s.Bad(ctx, &dcpb.DataBadRequest{Header: h, Bad: told})
			return err
		})
	})
}

// locateIn tells where a block of ino is now; no nodes if no file of its group references it. The other groups are not asked, for they may have no leader.
func (d *Data) locateIn(ctx context.Context, ino file.Ino, id file.BlockID) (nodes []dc.NodeID, err error) {
	var out *dcpb.DataLocateReply
	err = d.query(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Locate(ctx, &dcpb.DataLocateRequest{Header: h, Blocks: [][]byte{id.Bytes()}, Ino: uint64(ino)})
		return err
	})
	for _, p := range out.GetPlaces() {
		for _, n := range p.Nodes {
			nodes = append(nodes, dc.NodeID(n))
		}
	}
	return nodes, err
}

// Locate tells where blocks of whichever files are now; no nodes for one that no file references. It needs every group.
func (d *Data) Locate(ctx context.Context, ids []file.BlockID) ([][]dc.NodeID, error) {
	lists, err := d.LocateByGroup(ctx, ids)
	if err != nil {
		return nil, err
	}
	places := make([][]dc.NodeID, len(ids))
	for i := range ids {
		for _, n := range slices.Concat(lists[i]...) {
			if !slices.Contains(places[i], n) {
				places[i] = append(places[i], n)
			}
		}
	}
	return places, nil
}

// onBlocks runs one call on a node's block service.
func (d *Data) onBlocks(ctx context.Context, n dc.NodeID, limit time.Duration, call func(context.Context, dcpb.BlockClient, *dcpb.Header) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return d.c.OnNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		return call(ctx, dcpb.NewBlockClient(cc), h)
	})
}

// HaveBlocks asks a node for the lengths of blocks that it has; 0 for those that it has not.
func (d *Data) HaveBlocks(ctx context.Context, n dc.NodeID, ids []file.BlockID) (sizes []uint32, err error) {
	err = d.onBlocks(ctx, n, haveTimeout, func(ctx context.Context, s dcpb.BlockClient, h *dcpb.Header) error {
		out, err := s.Have(ctx, &dcpb.BlockHaveRequest{Header: h, Blocks: blockBytes(ids)})
		if err == nil && len(out.Sizes) != len(ids) {
			err = dc.Errorf(dc.Internal, "block.have", n.String(), "%d answers for %d blocks", len(out.Sizes), len(ids))
		}
		sizes = out.GetSizes()
		return err
	})
	return sizes, err
}

// FetchBlocks has a node copy blocks from others, file.MaxFetch at most, and gives an error for each, nil for those that are on its disk then.
func (d *Data) FetchBlocks(ctx context.Context, n dc.NodeID, blocks []file.Fetch) (each []error, err error) {
	q := &dcpb.BlockFetchRequest{}
	for _, b := range blocks {
		f := &dcpb.BlockFetch{Block: b.Block.Bytes(), Size: uint32(b.Bytes), Uncompressed: b.Uncompressed}
		f.Nodes, f.Reserve = dc.ConvertIDs[uint64](b.From), uint32(b.Reserve)
		f.Deliver, f.Copies = dc.ConvertIDs[uint64](b.Deliver), uint32(b.Copies)
		q.Blocks = append(q.Blocks, f)
	}
	err = d.onBlocks(ctx, n, fetchTimeout, func(ctx context.Context, s dcpb.BlockClient, h *dcpb.Header) error {
		q.Header = h
		out, err := s.Fetch(ctx, q)
		if err != nil {
			return err
		}
		if len(out.Blocks) != len(blocks) {
			return dc.Errorf(dc.Internal, "block.fetch", n.String(), "%d answers for %d blocks", len(out.Blocks), len(blocks))
		}
		each = make([]error, len(blocks))
		for i, b := range out.Blocks {
			if b.Kind != 0 {
				each[i] = dc.Errorf(dc.Kind(b.Kind-1), "block.fetch", blocks[i].Block.String(), "%s: %s", n, b.Err)
			}
		}
		return nil
	})
	return each, err
}

// VerifyBlocks has a node read blocks, and gives an error for each.
func (d *Data) VerifyBlocks(ctx context.Context, n dc.NodeID, ids []file.BlockID) (each []error, err error) {
	err = d.onBlocks(ctx, n, fetchTimeout, func(ctx context.Context, s dcpb.BlockClient, h *dcpb.Header) error {
		out, err := s.Verify(ctx, &dcpb.BlockVerifyRequest{Header: h, Blocks: blockBytes(ids)})
		if err != nil {
			return err
		}
		if len(out.Kinds) != len(ids) {
			return dc.Errorf(dc.Internal, "block.verify", n.String(), "%d answers for %d blocks", len(out.Kinds), len(ids))
		}
		each = make([]error, len(ids))
		for i, k := range out.Kinds {
			if k != 0 {
				each[i] = dc.Errorf(dc.Kind(k-1), "block.verify", ids[i].String(), "on %s", n)
			}
		}
		return nil
	})
	return each, err
}

// StoreSpace asks a node how much room it has for blocks.
func (d *Data) StoreSpace(ctx context.Context, n dc.NodeID) (st file.Store, err error) {
	err = d.onBlocks(ctx, n, spaceTimeout, func(ctx context.Context, s dcpb.BlockClient, h *dcpb.Header) error {
		out, err := s.Space(ctx, &dcpb.BlockSpaceRequest{Header: h})
		if err == nil {
			st = file.Store{Used: max(out.Used, out.Total-out.Free), Free: out.Free, Blocks: out.Blocks}
		}
		return err
	})
	return st, err
}

func blockBytes(ids []file.BlockID) [][]byte {
	all := make([][]byte, len(ids))
	for i, id := range ids {
		all[i] = id.Bytes()
	}
	return all
}

// Care tells how the blocks of files are and what is done for them, by all groups together.
func (d *Data) Care(ctx context.Context) (*dcpb.DataCareReply, error) {
	if _, err := d.first().state(ctx, false); err != nil {
		return nil, err
	}
	all := make([]*dcpb.DataCareReply, d.places.count())
	err := d.each(0, len(all), func(g *dataGroup) error {
		return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
			all[g.number], err = s.Care(ctx, &dcpb.DataCareRequest{Header: h})
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	for _, more := range all[1:] {
		addCare(all[0], more)
	}
	return all[0], nil
}

// ReportLoss has all data groups look for the copies that this node no longer has.
func (d *Data) ReportLoss(ctx context.Context) error {
	if _, err := d.first().state(ctx, false); err != nil {
		return err
	}
	return d.each(0, d.places.count(), func(g *dataGroup) error {
		return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
			_, err := s.Care(ctx, &dcpb.DataCareRequest{Header: h, Lost: true})
			return err
		})
	})
}

// addCare adds one group's care to a sum, which is as old as its oldest count.
func addCare(sum, c *dcpb.DataCareReply) {
	sum.Blocks, sum.Bytes, sum.Lost, sum.Short = sum.Blocks+c.Blocks, sum.Bytes+c.Bytes, sum.Lost+c.Lost, sum.Short+c.Short
	sum.Queued, sum.QueuedBytes, sum.Moving, sum.Rate = sum.Queued+c.Queued, sum.QueuedBytes+c.QueuedBytes, sum.Moving+c.Moving, sum.Rate+c.Rate
	sum.Done, sum.DoneBytes, sum.Failed = sum.Done+c.Done, sum.DoneBytes+c.DoneBytes, sum.Failed+c.Failed
	sum.CountedMs, sum.Wanted = min(sum.CountedMs, c.CountedMs), max(sum.Wanted, c.Wanted)
	sum.Doing, sum.LastError = cmp.Or(sum.Doing, c.Doing), cmp.Or(sum.LastError, c.LastError)
	sum.Outdated = sum.Outdated || c.Outdated
	sum.LeftBytes, sum.StalledMs = sum.LeftBytes+c.LeftBytes, max(sum.StalledMs, c.StalledMs)
	sum.LostBlocks = append(sum.LostBlocks, c.LostBlocks...)
	sum.RateLimit = max(sum.RateLimit, c.RateLimit) // of one node, which the groups share
	for _, code := range c.Codes {
		sum.Codes = addCode(sum.Codes, code)
	}
	for _, n := range c.Copies {
		i, found := slices.BinarySearchFunc(sum.Copies, n, func(a, b *dcpb.DataCopies) int { return cmp.Compare(a.Copies, b.Copies) })
		if found {
			sum.Copies[i].Blocks += n.Blocks
			sum.Copies[i].Custom += n.Custom
			sum.Copies[i].CustomFew += n.CustomFew
		} else {
			sum.Copies = slices.Insert(sum.Copies, i, n)
		}
	}
}

// addCode adds what one group says of a code to the sums.
func addCode(all []*dcpb.DataCodeStatus, c *dcpb.DataCodeStatus) []*dcpb.DataCodeStatus {
	i, found := slices.BinarySearchFunc(all, c, func(a, b *dcpb.DataCodeStatus) int {
		return cmp.Or(len(a.Code)-len(b.Code), cmp.Compare(a.Code, b.Code))
	})
	if !found {
		return slices.Insert(all, i, c)
	}
	sum := all[i]
	sum.Blocks += c.Blocks
	sum.Bytes += c.Bytes
	sum.PieceBytes += c.PieceBytes
	sum.CopyBytes += c.CopyBytes
	sum.Short += c.Short
	sum.Stuck += c.Stuck
	sum.Crowded += c.Crowded
	sum.LeavingBytes += c.LeavingBytes
	sum.WaitingBytes += c.WaitingBytes
	sum.YoungBytes += c.YoungBytes
	sum.SmallBytes += c.SmallBytes
	sum.SharedBytes += c.SharedBytes
	sum.CompressedBytes += c.CompressedBytes
	sum.ReplicasBytes += c.ReplicasBytes
	for spare := range min(len(sum.Spare), len(c.Spare)) {
		sum.Spare[spare] += c.Spare[spare]
	}
	sum.Obstacle = cmp.Or(sum.Obstacle, c.Obstacle)
	return all
}

// Check checks a page of one part of the metadata or of the blocks on the leader of a group; from is what the last answer's Next was.
func (d *Data) Check(ctx context.Context, group int, q *dcpb.DataCheckRequest) (out *dcpb.DataCheckReply, err error) {
	err = d.groups[group].patiently(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		q.Header = h
		out, err = s.Check(ctx, q)
		return err
	})
	return out, err
}

// A StoredBlock is what a node's store has, and how long it has been there by the node's clock; less than 0: it cannot be read.
type StoredBlock struct {
	Block file.BlockID
	Age   time.Duration
}

// ListBlocks lists up to limit blocks of a node's store after one.
func (d *Data) ListBlocks(ctx context.Context, n dc.NodeID, after file.BlockID, limit int) (all []StoredBlock, err error) {
	err = d.onBlocks(ctx, n, haveTimeout, func(ctx context.Context, s dcpb.BlockClient, h *dcpb.Header) error {
		q := &dcpb.BlockListRequest{Header: h, Limit: uint32(limit)}
		if !after.IsZero() {
			q.After = after.Bytes()
		}
		out, err := s.List(ctx, q)
		for i, raw := range out.GetBlocks() {
			id, perr := file.ParseBlockID(raw)
			if perr != nil {
				return perr
			}
			all = append(all, StoredBlock{id, time.Duration(out.AgeMs[i]) * time.Millisecond})
		}
		return err
	})
	return all, err
}

// CollectBlocks has a node delete what no file references and what is surplus.
func (d *Data) CollectBlocks(ctx context.Context, n dc.NodeID) (deleted int, err error) {
	const timeout = time.Hour // the node goes through all its blocks
	err = d.onBlocks(ctx, n, timeout, func(ctx context.Context, s dcpb.BlockClient, h *dcpb.Header) error {
		out, err := s.Collect(ctx, &dcpb.BlockCollectRequest{Header: h})
		deleted = int(out.GetDeleted())
		return err
	})
	return deleted, err
}
