package data

import (
	"context"
	"errors"
	"slices"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/erasure"
	"missingos/storage/block"
)

// maxReadEntries bounds the pieces that a worker names in a read. Merged rows of the widest code stay below it.
const maxReadEntries = 256

// piecePeers are [Peers] that can also work with coded blocks. client.Data is one.
type piecePeers interface {
	ReadCopy(ctx context.Context, id file.BlockID, entries []dc.NodeID, dst []byte) (int, error)
	ReadPieces(ctx context.Context, id file.BlockID, entries []dc.NodeID, off int64, dst []byte) (int, error)
	BuildPiece(ctx context.Context, record file.BlockID, entries []dc.NodeID) ([]byte, error)
	PutCopy(ctx context.Context, n dc.NodeID, record file.BlockID, data []byte, layout file.Layout) error
}

var errNoPieces = dc.Errorf(dc.Unsupported, "", "", "this block service cannot work with pieces")

// verify reads a whole record. A piece must also agree with its trailer.
func (b *Blocks) verify(record file.BlockID) error {
	size, here := b.store.Size(record)
	if !here || record == record.Whole() {
		return b.store.Verify(record)
	}
	buf := block.Borrow(size)
	defer block.GiveBack(buf)
	if _, err := b.store.Read(record, 0, *buf); err != nil {
		return err
	}
	return erasure.Check(record, *buf)
}

// readPieces serves a worker's read of a coded block. Where the permitted bytes lie depends on the block's length in
// the worker's entries, so that is believed only if it agrees with a piece on this node.
func (b *Blocks) readPieces(
	ctx context.Context, id file.BlockID, q *dcpb.BlockReadRequest,
) (*dcpb.BlockReadReply, error) {
	if b.pieces == nil {
		return nil, errNoPieces
	}
	entries := dc.ConvertIDs[dc.NodeID](q.Pieces)
	at := slices.IndexFunc(entries, func(e dc.NodeID) bool {
		h := file.HolderOf(e)
		size, here := b.store.Size(h.Record(id))
		return here && h.Code != 0 && size == erasure.RecordBytes(h, h.BlockBytes)
	})
	if at < 0 {
		return nil, dc.Errorf(dc.NotFound, "block.read", id.String(), "the node has none of the block's pieces")
	}
	own := file.HolderOf(entries[at])
	entries = slices.DeleteFunc(entries, func(e dc.NodeID) bool {
		h := file.HolderOf(e)
		return h.Code != own.Code || h.BlockBytes != own.BlockBytes
	})
	dst := make([]byte, min(q.Len, maxReadBytes))
	n, err := b.pieces.ReadPieces(ctx, id, entries, q.Off, dst)
	if errors.Is(err, dc.Unavailable) { // the worker is not to take this node for the one that failed
		return nil, dc.Errorf(dc.Again, "", "", "%v", err)
	} else if err != nil {
		return nil, err
	}
	return &dcpb.BlockReadReply{Data: dst[:n], Sums: file.Sum(q.Off, dst[:n])}, nil
}

// fetchPiece copies or rebuilds a piece, and stores it.
func (b *Blocks) fetchPiece(ctx context.Context, put file.BlockPut, from []uint64) (err error) {
	if b.pieces == nil {
		return errNoPieces
	}
	if put.Data, err = b.pieces.BuildPiece(ctx, put.Block, dc.ConvertIDs[dc.NodeID](from)); err != nil {
		return err
	}
	// The store's checksums come first, so that they cannot vouch for bytes that were damaged after the check.
	put.Sums = file.Sum(0, put.Data)
	if err := erasure.Check(put.Block, put.Data); err != nil {
		return err
	}
	return b.store.PutBlock(put)
}

// deliver makes a new form of a block and sends it to its nodes; see [file.Fetch]. It does not report a node that takes
// nothing. The leader asks each of them next, and so learns which one to replace. Such a node is added to
// failed and gets no more, since each attempt may take a timeout.
func (b *Blocks) deliver(ctx context.Context, id file.BlockID, f *dcpb.BlockFetch, failed map[dc.NodeID]bool) error {
	const op = "block.convert"
	from, code := dc.ConvertIDs[dc.NodeID](f.Nodes), file.HolderOf(dc.NodeID(f.Deliver[0])).Code
	mixed := slices.ContainsFunc(f.Deliver, func(e uint64) bool { return file.HolderOf(dc.NodeID(e)).Code != code })
	switch {
	case b.pieces == nil:
		return errNoPieces
	case mixed || f.Size == 0 || f.Size > dc.MaxBlockBytes:
		return dc.Errorf(dc.Invalid, op, id.String(), "the size or the new holders are invalid")
	case file.Spare(from) > 0 && b.retain(id):
		return dc.Errorf(dc.Busy, op, id.String(), "a backup is running")
	}
	buf := block.Borrow(int(f.Size))
	defer block.GiveBack(buf)
	if n, err := b.pieces.ReadCopy(ctx, id, from, *buf); err != nil {
		return dc.Errorf(dc.Unavailable, op, id.String(), "%v", err)
	} else if n != len(*buf) {
		return dc.Errorf(dc.Corrupt, op, id.String(), "it has %d bytes, not %d", n, len(*buf))
	}
	records, err := recordsOf(erasure.Stripe{Block: id, Bytes: len(*buf), Code: code}, *buf, f)
	if err != nil {
		return err
	}
	var sending sync.WaitGroup
	errs := make([]error, len(f.Deliver))
	for i, e := range f.Deliver {
		h, layout := file.HolderOf(dc.NodeID(e)), file.NewLayout(file.Replicas, f.Uncompressed)
		if !failed[h.Node] {
			sending.Go(func() { errs[i] = b.pieces.PutCopy(ctx, h.Node, h.Record(id), records[h.Index], layout) })
		}
	}
	sending.Wait()
	for i, err := range errs {
		if err != nil {
			failed[file.HolderOf(dc.NodeID(f.Deliver[i])).Node] = true
		}
	}
	return nil
}

// recordsOf gives the pieces of a block, or one copy if there is no code. None shares memory with data.
func recordsOf(s erasure.Stripe, data []byte, f *dcpb.BlockFetch) ([][]byte, error) {
	if s.Code == 0 {
		return [][]byte{slices.Clone(data)}, nil
	}
	pieces, err := s.Encode(data)
	if err != nil || f.Uncompressed {
		return pieces, err
	}
	oneCopy, coded := block.CompressedBytes(data), 0
	if oneCopy == len(data) {
		return pieces, nil
	}
	for _, p := range pieces {
		coded += block.CompressedBytes(p)
	}
	if coded > int(f.Copies)*oneCopy {
		return nil, dc.Errorf(dc.TooLarge, "block.convert", s.Block.String(), "compressed copies take less space")
	}
	return pieces, nil
}
