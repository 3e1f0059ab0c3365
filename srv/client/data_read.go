package client

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	readTimeout  = 2 * time.Second
	maxBlockRead = 1 * dc.MiB
	largeRead    = 128 * dc.KiB // an answer of more would hold up small calls

	// A read that takes unusually long, within these bounds, is hedged: another node is asked as well.
	hedgeLeast = 10 * time.Millisecond
	hedgeMost  = 500 * time.Millisecond
	// Where all nodes are slow hedging makes them slower. So it is for one read in hedgeOneIn and one more in each hedgeEvery, saved up to hedgeBurst.
	hedgeOneIn = 10
	hedgeEvery = 500 * time.Millisecond
	hedgeBurst = 16
	slowFor    = 2 * time.Second // how long a node that was overtaken is asked after the others
)

// hedges knows when to ask a second node, and whether that can be afforded (Dean and Barroso, "The tail at scale", 2013).
type hedges struct {
	small, large latency

	mu   sync.Mutex
	paid time.Time // when the hedges so far will have been earned
}

// begin counts a read of so many bytes, and gives the latency of its kind.
func (h *hedges) begin(bytes int) *latency {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.paid = h.paid.Add(-hedgeEvery / hedgeOneIn)
	if bytes > largeRead {
		return &h.large
	}
	return &h.small
}

// afford tells whether there may be one more, and counts it.
func (h *hedges) afford() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	if h.paid.Before(now) {
		h.paid = now
	}
	if h.paid.Sub(now) > (hedgeBurst-1)*hedgeEvery {
		return false
	}
	h.paid = h.paid.Add(hedgeEvery)
	return true
}

// ReadBlock reads bytes of a block of ino from off on into dst from one of the nodes: this one first, then the others, of which a slow one is not waited for. If none gives
// it, it asks ino's group where the block is now. It gives less than dst holds only at the block's end. dc.NotFound if no node has it any more: the file has changed, or
// it is lost. Copies that are damaged or missing are reported; nodes that do not answer are tried until ctx ends.
// On a worker ctx needs [file.WithOffset].
func (d *Data) ReadBlock(ctx context.Context, ino file.Ino, id file.BlockID, nodes []dc.NodeID, off int64, dst []byte) (n int, err error) {
	var absent error
	err = persist(ctx, func(ctx context.Context) (err error) {
		if n, err = d.readWherever(ctx, ino, id, nodes, off, dst); errors.Is(err, errInBackup) { // it may take hours
			absent, err = err, nil
		}
		return err
	})
	return n, cmp.Or(absent, err)
}

// ExpectRead says that n bytes of a block in this node's store will be read soon, from off on. It may wait for the disk.
func (d *Data) ExpectRead(id file.BlockID, off, n int64) {
	if d.cfg.Store != nil {
		d.cfg.Store.ReadAhead(id, off, n)
	}
}

func (d *Data) readWherever(ctx context.Context, ino file.Ino, id file.BlockID, nodes []dc.NodeID, off int64, dst []byte) (int, error) {
	if now, ok := d.moved.where(id); ok {
		nodes = now
	}
	for { // a conversion replaces all nodes of a block, and can be followed by another
		n, err := d.readOneOf(ctx, ino, id, nodes, off, dst)
		if err == nil || ctx.Err() != nil || d.refused(err) {
			return n, err
		}
		now, lerr := d.locateIn(ctx, ino, id)
		switch {
		case lerr != nil && retriable(lerr) && dc.KindOf(err) == dc.NotFound: // it may only have moved
			return n, lerr
		case lerr != nil:
			return n, err
		case slices.Equal(now, nodes):
			for _, others := range d.otherLists(ctx, id, nodes) {
				if n, err := d.readOneOf(ctx, ino, id, others, off, dst); err == nil {
					return n, nil
				}
			}
			return n, err
		case len(now) == 0: // so a node that is down is not worth waiting for
			return n, dc.Errorf(dc.NotFound, "block.read", id.String(), "no file refers to the block any more")
		}
		d.moved.note(id, now)
		nodes = now
	}
}

// A reading is one read of a block, with what has gone wrong so far.
type reading struct {
	d     *Data
	ino   file.Ino // 0 if it is not known
	id    file.BlockID
	nodes []dc.NodeID // that have not failed
	errs  []error
	bad   []file.BadCopy
	kind  dc.Kind

	// For a coded block:
	degraded bool      // a data piece could not be read where it should be
	pieces   []uint64  // the entries that a worker sends along
	first    dc.NodeID // the node that it asks first
}

func (d *Data) readOneOf(
	ctx context.Context, ino file.Ino, id file.BlockID, nodes []dc.NodeID, off int64, dst []byte,
) (int, error) {
	r := reading{d: d, ino: ino, id: id, nodes: file.WithoutBackup(nodes), kind: dc.NotFound}
	if len(r.nodes) == 0 && len(nodes) > 0 {
		return 0, dc.Errorf(dc.Unavailable, "block.read", id.String(), "%w", errInBackup)
	}
	defer func() { d.suspectCopies(r.bad) }()
	if file.Coded(nodes) {
		n, err := r.readCoded(ctx, nodes, off, dst)
		r.nodes = slices.DeleteFunc(r.nodes, func(e dc.NodeID) bool { return file.HolderOf(e).Code != 0 })
		if err == nil || len(r.nodes) == 0 {
			return n, err
		}
	}
	if self := d.c.Node(); d.cfg.Store != nil && slices.Contains(nodes, self) { // not hedged: a read of the disk into dst cannot be given up
		n, err := d.cfg.Store.Read(id, off, dst)
		if err == nil {
			return n, nil
		}
		r.failed(ctx, self, err)
	}
	return inParts(off, dst, func(off int64, bytes int) ([]byte, error) { return r.race(ctx, off, bytes) })
}

// inParts fills dst from off on by reads of maxBlockRead at most, until the block ends.
func inParts(off int64, dst []byte, read func(off int64, bytes int) ([]byte, error)) (got int, err error) {
	for part := range slices.Chunk(dst, maxBlockRead) {
		data, err := read(off+int64(got), len(part))
		if err != nil {
			return got, err
		}
		if got += copy(part, data); len(data) < len(part) {
			break
		}
	}
	return got, nil
}

// race asks one node, and the next whenever one fails or none has answered for unusually long. The first good answer counts.
func (r *reading) race(ctx context.Context, off int64, bytes int) ([]byte, error) {
	type answer struct {
		node dc.NodeID
		data []byte
		err  error
	}
	d, id, usual := r.d, r.id, r.d.hedges.begin(bytes)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	order := d.readOrder(r.nodes, bytes)
	if at := slices.Index(order, r.first); at > 0 {
		order = slices.Insert(slices.Delete(order, at, at+1), 0, r.first)
	}
	answers := make(chan answer, len(order))
	var late <-chan time.Time
	asked := 0
	ask := func() {
		if late = nil; asked == len(order) || ctx.Err() != nil {
			return
		}
		n, began := order[asked], time.Now()
		asked, late = asked+1, time.After(usual.late(hedgeLeast, hedgeMost))
		d.writes.Go(func() {
			data, err := d.readPart(ctx, n, r.ino, id, r.pieces, off, bytes)
			if err == nil {
				usual.add(time.Since(began))
			}
			answers <- answer{n, data, err}
		})
	}
	ask()
	for failed := 0; failed < asked; {
		select {
		case a := <-answers:
			if a.err == nil {
				for _, n := range order[:slices.Index(order, a.node)] {
					d.suspect.slow.set(n, slowFor)
				}
				return a.data, nil
			}
			if d.refused(a.err) {
				return nil, a.err
			}
			failed++
			r.failed(ctx, a.node, a.err)
			ask()
		case <-late:
			if late = time.After(hedgeEvery); asked < len(order) && d.hedges.afford() {
				ask()
			}
		}
	}
	if err := ctx.Err(); err != nil { // a node that was not asked may have it
		r.kind, r.errs = dc.Unavailable, append(r.errs, err)
	}
	return nil, dc.Errorf(r.kind, "block.read", id.String(), "none of its replicas could be read: %w", errors.Join(r.errs...))
}

// readOrder puts first the node that has been asked for least, the slow behind the others, and suspects last.
func (d *Data) readOrder(nodes []dc.NodeID, bytes int) []dc.NodeID {
	nodes = slices.Clone(nodes)
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	d.readLoad.order(nodes, bytes)
	class := make(map[dc.NodeID]int, len(nodes))
	for _, n := range nodes {
		if class[n] = 2 * d.rank(n); d.suspect.slow.has(n) {
			class[n]++
		}
	}
	slices.SortStableFunc(nodes, func(a, b dc.NodeID) int { return class[a] - class[b] })
	return nodes
}

// failed takes in that node n has not given the bytes.
func (r *reading) failed(ctx context.Context, n dc.NodeID, err error) {
	r.nodes = slices.DeleteFunc(r.nodes, func(o dc.NodeID) bool { return o == n })
	r.noteFailure(ctx, file.BadCopy{Block: r.id, Node: n}, err)
}

func (r *reading) noteFailure(ctx context.Context, record file.BadCopy, err error) {
	n := record.Node
	if removed := r.d.c.cfg.Removed; removed != nil && removed(n) {
		r.errs = append(r.errs, dc.Errorf(dc.NotFound, "", "", "node %s has been removed", n))
		return
	}
	r.errs = append(r.errs, err)
	switch dc.KindOf(err) {
	case dc.Corrupt:
		if r.kind == dc.NotFound {
			r.kind = dc.Corrupt
		}
		r.bad = append(r.bad, record)
		r.d.c.cfg.Log.Error("a replica of a block is damaged", "node", n, "block", r.id.String(), "err", err)
	case dc.NotFound:
		r.bad = append(r.bad, record)
	default:
		r.kind = dc.Unavailable // whatever the others have: its copy may be good
		if ctx.Err() == nil && dc.KindOf(err) != dc.Again {
			r.d.suspect.add(n)
		}
	}
}

// ReadCopy reads a block from its beginning as [Data.ReadBlock] does, but asks only the given nodes, and each once.
func (d *Data) ReadCopy(ctx context.Context, id file.BlockID, nodes []dc.NodeID, dst []byte) (int, error) {
	return d.readOneOf(ctx, 0, id, nodes, 0, dst)
}

// ReadFrom reads bytes of a block from one node's store, as [Data.ReadBlock].
func (d *Data) ReadFrom(ctx context.Context, n dc.NodeID, id file.BlockID, off int64, dst []byte) (int, error) {
	if d.rank(n) == rankSelf {
		return d.cfg.Store.Read(id, off, dst)
	}
	return inParts(off, dst, func(off int64, bytes int) ([]byte, error) {
		return d.readPart(ctx, n, 0, id, nil, off, bytes)
	})
}

// readPart asks another node for bytes of a block, and verifies them.
func (d *Data) readPart(
	ctx context.Context, n dc.NodeID, ino file.Ino, id file.BlockID, pieces []uint64, off int64, bytes int,
) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	var out *dcpb.BlockReadReply
	request := func(h *dcpb.Header) *dcpb.BlockReadRequest {
		q := &dcpb.BlockReadRequest{Header: h, Block: id.Bytes(), Off: off, Len: uint32(bytes), Verifies: true}
		if d.cfg.Worker {
			q.Ino, q.FileOff, q.Snapshot = uint64(ino), file.OffsetOf(ctx), uint64(file.SnapshotOf(ctx))
			q.Pieces = pieces
		}
		return q
	}
	var err error
	if bytes > largeRead {
		err = d.c.OnNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			s, err := dcpb.NewBlockClient(cc).ReadLarge(ctx, request(h))
			if err == nil {
				out, err = s.Recv()
			}
			return finish(s, err)
		})
	}
	if bytes <= largeRead || errors.Is(err, dc.Unsupported) { // or the node runs a version before 0.10
		err = d.c.OnNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
			out, err = dcpb.NewBlockClient(cc).Read(ctx, request(h))
			return err
		})
	}
	if err != nil {
		return nil, err
	}
	if len(out.Sums) > 0 && !file.Sums(out.Sums).Match(off, out.Data) {
		return nil, dc.Errorf(dc.Corrupt, "block.read", id.String(), "node %s: the checksum of %d bytes from %d on does not match", n, len(out.Data), off)
	}
	return out.Data, nil
}
