package data_test

import (
	"slices"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// splitClone leaves the file a in another group than its clone b.
func (x tree) splitClone(content []byte) {
	x.run("create a", "create b")
	write(x.t, x.c, 4, x.ino("a"), 0, content)
	_, _, err := x.d.Clone(x.ctx(), file.Clone{From: x.ino("a"), To: x.ino("b"), Len: int64(len(content))})
	x.must(err)
	x.splitOff(0, 1, 1)
}

func TestAFileWhoseCloneIsInAnotherGroupFreesNothing(t *testing.T) {
	content := []byte("in a block")
	for _, names := range [][2]string{{"a", "b"}, {"b", "a"}} {
		unspread(t, func(x tree) {
			wantFreed := func(want int) {
				page, err := x.d.Reclaimable(x.ctx(), []*dcpb.DataStop{{Ino: uint64(x.ino(names[0])), Leaf: true}})
				if err != nil || page.Bytes != int64(want) {
					t.Errorf("deleting %s would free %v, %v; want %d bytes", names[0], page, err, want)
				}
			}
			x.splitClone(content)
			time.Sleep(time.Minute)
			wantFreed(0)
			x.run("unlink " + names[1])
			time.Sleep(time.Minute)
			wantFreed(len(content))
		})
	}
}

func TestABlockIsReadFromTheCopiesOfAnotherGroup(t *testing.T) {
	content := []byte("in a block")
	unspread(t, func(x tree) {
		x.splitClone(content)
		page, err := x.d.Content(x.ctx(), x.ino("a"), 0)
		x.must(err)
		own := page.Extents[0]
		// The group of b moves its copies to the fourth node, and the others are lost.
		other := slices.DeleteFunc(x.c.Nodes(), func(n dc.NodeID) bool { return slices.Contains(own.Nodes, n) })[0]
		x.must(x.c.Store(other).Put(own.Block, x.ino("b"), content))
		move := &command.DataMove{Block: own.Block.Bytes(), Was: dc.ConvertIDs[uint64](own.Nodes)}
		move.Now = []uint64{uint64(other)}
		op := &command.DataRelocate{Moves: []*command.DataMove{move}, UntilMs: x.c.Meta.Clock() + 1000}
		c := &command.DataCommand{Version: data.Version, Caller: &command.DataCaller{}}
		c.Op = &command.DataCommand_Relocate{Relocate: op}
		_, err = x.c.Meta.Propose(x.ctx(), x.c.Meta.NewID(), command.Append(nil, c))
		x.must(err)
		for _, n := range own.Nodes {
			x.must(x.c.Store(n).Delete([]file.BlockID{own.Block}))
		}
		for _, n := range own.Nodes {
			got := make([]byte, len(content))
			_, err := x.c.Client(n).ReadBlock(as(x.t, n), x.ino("a"), own.Block, own.Nodes, 0, got)
			if err != nil || !slices.Equal(got, content) {
				t.Errorf("node %d reads %q, %v", n, got, err)
			}
		}
	})
}
