package cut

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"

	"google.golang.org/grpc"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// groupBlocks serves the numbers of each group's blocks in pages of two. A block is on the node with its group's id.
type groupBlocks struct {
	cutpb.BackupClient
	seqs map[uint64][]uint64
}

func (g groupBlocks) Blocks(
	_ context.Context, req *cutpb.PageRequest, _ ...grpc.CallOption,
) (*cutpb.BlocksReply, error) {
	reply := &cutpb.BlocksReply{}
	for _, seq := range g.seqs[req.Group] {
		if id := (file.BlockID{Node: 1, Seq: seq}).Bytes(); bytes.Compare(id, req.After) > 0 && len(reply.Blocks) < 2 {
			reply.Blocks = append(reply.Blocks, &cutpb.Block{Id: id, Size: 1, Nodes: []uint64{req.Group, 9}})
		}
	}
	return reply, nil
}

func TestTheBlocksOfAllDataGroupsAreMerged(t *testing.T) {
	c := &Cut{
		Groups: []Group{
			{ID: 1, Kind: dc.KindMeta},
			{ID: 2, Kind: dc.KindData},
			{ID: 3, Kind: dc.KindData},
			{ID: 4, Kind: dc.KindData},
		},
		client: groupBlocks{seqs: map[uint64][]uint64{1: {7}, 2: {2, 3, 5}, 4: {1, 3, 4, 6}}},
	}
	var got []string
	err := c.Blocks(t.Context(), func(b Block) error { got = append(got, fmt.Sprint(b.ID.Seq, b.Nodes)); return nil })
	want := []string{"1 [n4 n9]", "2 [n2 n9]", "3 [n2 n4 n9]", "4 [n4 n9]", "5 [n2 n9]", "6 [n4 n9]"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
