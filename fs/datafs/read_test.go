package datafs

import (
	"context"
	"sync/atomic"
	"testing"

	"missingos/fs/datafs/internal/background"
	"missingos/fs/datafs/internal/blocks"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// nearBlocks has blocks of any name on node 1, and counts the bytes that its disk is told to expect.
type nearBlocks struct {
	Service
	expected atomic.Int64
}

func (*nearBlocks) ReadBlock(
	_ context.Context, _ file.Ino, _ file.BlockID, _ []dc.NodeID, _ int64, dst []byte,
) (int, error) {
	return len(dst), nil
}

func (s *nearBlocks) ExpectRead(_ file.BlockID, _, n int64) { s.expected.Add(n) }

// Package blocks tests reading ahead. It works only if an open file remembers its readers from one read to the next.
func TestTheReadsOfAnOpenFileAreFollowedAndReadAhead(t *testing.T) {
	s, f := &nearBlocks{}, &FS{shared: &shared{}}
	f.async = background.New(1)
	f.blocks = blocks.New(blocks.Config{Store: s, Node: 1, Background: f.async})
	n := &inode{fs: f, content: &file.Content{
		Attr: file.Attr{Size: dc.MaxBlockBytes}, To: dc.MaxBlockBytes,
		Extents: []file.Extent{{Len: dc.MaxBlockBytes, Nodes: []dc.NodeID{1}}},
	}}
	dst := make([]byte, 32*dc.KiB)
	for off := int64(0); off < dc.MiB; off += int64(len(dst)) {
		if got, err := n.read(t.Context(), off, dst); got != len(dst) || err != nil {
			t.Fatalf("at %d: %d bytes, %v", off, got, err)
		}
	}
	f.async.Close()
	if s.expected.Load() == 0 {
		t.Error("nothing was read ahead of a sequential reader")
	}
}
