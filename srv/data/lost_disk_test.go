package data

import (
	"context"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/block"
)

// losingStore is a set of disks that has lost the one with all blocks just before each sync.
type losingStore struct{ *block.Store }

func (s losingStore) Sync() error { return s.Delete(s.Blocks()) }

type zeroPeers struct{ Peers }

func (zeroPeers) ReadFrom(_ context.Context, _ dc.NodeID, _ file.BlockID, _ int64, dst []byte) (int, error) {
	return len(dst), nil
}

func TestABlockOnALostDiskDoesNotCountAsSynced(t *testing.T) {
	store, err := block.Open(block.Config{Dir: t.TempDir(), ReserveBytes: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	b, id, content := newBlocks(losingStore{store}), store.NewID().Bytes(), []byte("x")
	b.SetPeers(zeroPeers{})
	put := &dcpb.BlockPutRequest{Block: id, Size: 1, Data: content, Sums: file.Sum(0, content), Sync: true}
	if _, err := b.PutSmall(t.Context(), put); dc.KindOf(err) != dc.Unavailable {
		t.Errorf("a put gives %v", err)
	}
	fetch := &dcpb.BlockFetchRequest{Blocks: []*dcpb.BlockFetch{{Block: id, Size: 1, Nodes: []uint64{2}}}}
	if out, err := b.Fetch(t.Context(), fetch); err != nil || out.Blocks[0].Kind != 1+int32(dc.Unavailable) {
		t.Errorf("a fetch gives %v, %v", out, err)
	}
}
