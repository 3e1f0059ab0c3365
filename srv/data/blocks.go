package data

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/storage/block"
)

const (
	// A node receives as many blocks at once as fit into a part of its memory, within these bounds. More wait.
	minPuts, maxPuts = 16, 256
	putMemoryParts   = 64
	// maxPasses is how many blocks are passed on at once, so that a head that stops leaves room on the smallest tail.
	// More are left to their writers.
	maxPasses = minPuts / 2

	maxReadBytes   = 1 * dc.MiB
	collectPage    = 512
	maxUnwanted    = 1 << 18               // that one scan remembers; more wait for a later one
	collectBetween = 20 * time.Millisecond // between pages, so that a collection is no burden
)

// A blockStore is a block.Store or a block.Set.
type blockStore interface {
	PutBlock(file.BlockPut) error
	Sync() error
	Read(id file.BlockID, off int64, dst []byte) (int, error)
	ReadSummed(id file.BlockID, off int64, dst []byte) (int, file.Sums, error)
	Verify(file.BlockID) error
	Size(file.BlockID) (int, bool)
	Info(file.BlockID) (file.Ino, time.Time, bool)
	Blocks() []file.BlockID
	BlocksAfter(after file.BlockID, limit int) []file.BlockID
	Scrub(ctx context.Context, period time.Duration, bad func(file.BlockID) error) error
	Delete([]file.BlockID) error
	Stats() block.Stats
}

// Blocks serves this node's block store to the other nodes.
type Blocks struct {
	dcpb.UnimplementedBlockServer
	store  blockStore
	puts   chan struct{} // blocks being received
	passes chan struct{} // blocks being passed on
	opened time.Time
	peers  Peers      // nil until SetPeers
	pieces piecePeers // the same, if they can
	kept   kept
	retain func(file.BlockID) bool

	unwanted atomic.Pointer[map[file.BlockID]time.Time] // blocks that the last scan found in no file, and since when scans have
}

var _ dcpb.BlockServer = (*Blocks)(nil)

// NewBlocks makes the block service of a store, which the caller closes after the node has stopped serving.
func NewBlocks(store *block.Store) *Blocks { return newBlocks(store) }

// NewBlocksOfSet is [NewBlocks] for a node's disks.
func NewBlocksOfSet(set *block.Set) *Blocks { return newBlocks(set) }

func newBlocks(store blockStore) *Blocks {
	puts := min(max(fitInMemory(dc.MaxBlockBytes, putMemoryParts), minPuts), maxPuts)
	return &Blocks{
		store: store, puts: make(chan struct{}, puts), passes: make(chan struct{}, maxPasses), opened: time.Now(),
		retain: func(file.BlockID) bool { return false },
	}
}

// SetRetain names a function that is asked about each block that is to be deleted. If it returns true the block stays,
// although the order counts as done, and it is for the caller to order the deletion again. SetRetain must be called
// before the service serves.
func (b *Blocks) SetRetain(retain func(file.BlockID) bool) { b.retain = retain }

// SetPeers says how the service reaches the others. It must be called before the service serves; without, it deletes what it is told to.
func (b *Blocks) SetPeers(p Peers) {
	b.peers = p
	b.pieces, _ = p.(piecePeers)
}

// Register adds the service to a server.
func (b *Blocks) Register(r grpc.ServiceRegistrar) { dcpb.RegisterBlockServer(r, b) }

// Read reads a part of a block, 1 MiB at most, or up to a whole piece.
func (b *Blocks) Read(ctx context.Context, q *dcpb.BlockReadRequest) (*dcpb.BlockReadReply, error) {
	id, err := file.ParseBlockID(q.Block)
	if err != nil {
		return nil, err
	}
	if len(q.Pieces) > 0 {
		return b.readPieces(ctx, id, q)
	}
	size, here := b.store.Size(id)
	if !here { // it may be in a moment, and an empty answer would say that it ends here
		size = dc.MaxBlockBytes
	}
	if id == id.Whole() {
		size = min(size, maxReadBytes)
	}
	dst := make([]byte, min(q.Len, uint32(size)))
	var n int
	var sums file.Sums
	if q.Verifies {
		n, sums, err = b.store.ReadSummed(id, q.Off, dst)
	} else {
		n, err = b.store.Read(id, q.Off, dst)
	}
	if err != nil {
		return nil, err
	}
	return &dcpb.BlockReadReply{Data: dst[:n], Sums: sums}, nil
}

// ReadLarge is Read as a stream.
func (b *Blocks) ReadLarge(q *dcpb.BlockReadRequest, stream grpc.ServerStreamingServer[dcpb.BlockReadReply]) error {
	out, err := b.Read(stream.Context(), q)
	if err != nil {
		return err
	}
	return stream.Send(out)
}

// Delete deletes blocks, as the data group's leader orders. The order may be late, so the leader of now is asked whether the blocks should be here.
// dc.Busy if some of them were fetched a moment ago.
func (b *Blocks) Delete(ctx context.Context, q *dcpb.BlockDeleteRequest) (*dcpb.BlockDeleteReply, error) {
	ids := make([]file.BlockID, 0, len(q.Blocks))
	for _, raw := range q.Blocks {
		id, err := file.ParseBlockID(raw)
		if err != nil {
			return nil, err
		}
		if _, here := b.store.Size(id); here {
			ids = append(ids, id)
		}
	}
	if b.peers == nil || len(ids) == 0 {
		return &dcpb.BlockDeleteReply{}, b.store.Delete(ids)
	}
	asked := time.Now()
	holds, err := b.peers.HeldBlocks(ctx, ids)
	if err != nil {
		return nil, err
	}
	var gone, ordered []file.BlockID
	for i, id := range ids {
		switch holds[i] {
		case file.Here:
		case file.Ordered:
			ordered = append(ordered, id)
		default:
			gone = append(gone, id)
		}
	}
	if err := ctx.Err(); err != nil {
		return nil, dc.Wrap(err, "block.delete", "")
	}
	gone, ordered = slices.DeleteFunc(gone, b.retain), slices.DeleteFunc(ordered, b.retain)
	want := len(gone) + len(ordered)
	n, err := b.kept.remove(gone, ordered, asked, b.store.Delete)
	if err == nil && n < want {
		err = dc.Errorf(dc.Busy, "block.delete", "", "%d of %d blocks were fetched too recently", want-n, want)
	}
	return &dcpb.BlockDeleteReply{}, err
}

// Sync makes every block put before durable.
func (b *Blocks) Sync(context.Context, *dcpb.BlockSyncRequest) (*dcpb.BlockSyncReply, error) {
	return &dcpb.BlockSyncReply{}, b.store.Sync()
}

// Space tells how much room the store has.
func (b *Blocks) Space(context.Context, *dcpb.BlockSpaceRequest) (*dcpb.BlockSpaceReply, error) {
	st := b.store.Stats()
	return &dcpb.BlockSpaceReply{Free: st.Free, Total: st.Total, Blocks: int64(st.Blocks), Used: st.Bytes}, nil
}

// Stats tells what the store holds.
func (b *Blocks) Stats() block.Stats { return b.store.Stats() }

// Holder tells what the metadata know of this node's blocks. client.Data is one.
type Holder interface {
	HeldBlocks(ctx context.Context, ids []file.BlockID) ([]file.Hold, error)
}

// A Lister is a [Holder] that can also list blocks that this node should have. client.Data is one.
type Lister interface {
	// StoredBlocks calls page, one call at a time, with blocks that this node should have. It may leave any out.
	StoredBlocks(ctx context.Context, page func([]file.BlockID))
}

// inQuestion gives the blocks of the store that no group lists for this node. Only those must be shown to every group.
// A list that is old or incomplete deletes nothing: it keeps a block until the next scan, or has it asked about.
func (b *Blocks) inQuestion(ctx context.Context, h Holder) []file.BlockID {
	all := b.store.Blocks()
	lister, ok := h.(Lister)
	if !ok || len(all) <= collectPage {
		return all
	}
	listed := make([]bool, len(all))
	lister.StoredBlocks(ctx, func(ids []file.BlockID) {
		for _, id := range ids {
			if i, found := slices.BinarySearchFunc(all, id, file.BlockID.Compare); found {
				listed[i] = true
			}
		}
	})
	var rest []file.BlockID
	for i, id := range all {
		if !listed[i] {
			rest = append(rest, id)
		}
	}
	return rest
}

// CollectOrphans goes through the store once and deletes the blocks that are older than age and referenced by no file (what a writer that died
// left), and surplus copies of whatever age (what a deletion missed while this node was away, or was placed elsewhere meanwhile). No answer means no
// deletion. It returns how many it deleted. Run it every hour or so, with file.OrphanAge.
//
// A block's age rests on the wall clock, which may have jumped. So unless age is 0 it takes two scans, file.SettledAge apart by a clock that does not:
// by then its writer's commit has been applied, or never will be.
func (b *Blocks) CollectOrphans(ctx context.Context, h Holder, age time.Duration) (deleted int, err error) {
	next := map[file.BlockID]time.Time{}
	var before map[file.BlockID]time.Time
	if p := b.unwanted.Load(); p != nil {
		before = *p
	}
	defer func() {
		if err != nil { // of what it has not reached, the scan before knows best
			maps.Copy(next, before)
		}
		b.unwanted.Store(&next)
	}()
	orphan := func(id file.BlockID, asked time.Time) bool {
		first := cmp.Or(before[id], asked)
		_, put, ok := b.store.Info(id)
		if ok && (age == 0 || asked.Sub(first) >= file.SettledAge && time.Since(put) >= age) {
			return true
		}
		if !first.Equal(asked) || len(before)+len(next) < maxUnwanted {
			next[id] = first
		}
		return false
	}
	for page := range slices.Chunk(b.inQuestion(ctx, h), collectPage) {
		asked := time.Now()
		holds, err := h.HeldBlocks(ctx, page)
		if err != nil {
			return deleted, err
		}
		var gone, unnamed []file.BlockID
		for i, id := range page {
			surplus := holds[i] >= file.Elsewhere && time.Since(b.opened) > file.KeepFetched // what was fetched before is not known
			switch {
			case holds[i] == file.Here || !surplus && !orphan(id, asked) || b.retain(id):
			case age == 0 && holds[i] != file.Elsewhere: // no move will name it, however lately it was fetched
				unnamed = append(unnamed, id)
			default:
				gone = append(gone, id)
			}
		}
		n, err := b.kept.remove(gone, unnamed, asked, b.store.Delete)
		if deleted += n; err != nil || len(page) == collectPage && !retry.Sleep(ctx, collectBetween) {
			return deleted, cmp.Or(err, ctx.Err())
		}
	}
	return deleted, nil
}
