package replication

import (
	"cmp"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc/file"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

func TestBlockSetIsAnOrderedSet(t *testing.T) {
	anyID := rapid.Custom(func(t *rapid.T) file.BlockID {
		seqs := []uint64{0, 1, 2, 1<<chunkBits - 1, 1 << chunkBits, 1<<chunkBits + 1, 1 << 40, 1<<64 - 1}
		return file.BlockID{
			Node: rapid.Uint32Range(1, 2).Draw(t, "node"), Boot: rapid.Uint32Range(1, 2).Draw(t, "boot"),
			Seq: rapid.SampledFrom(seqs).Draw(t, "seq"),
		}
	})
	rapid.Check(t, func(t *rapid.T) {
		set, model := &blockSet{}, map[file.BlockID]bool{}
		t.Repeat(map[string]func(*rapid.T){
			"add":    func(t *rapid.T) { id := anyID.Draw(t, "id"); set.add(id); model[id] = true },
			"remove": func(t *rapid.T) { id := anyID.Draw(t, "id"); set.remove(id); delete(model, id) },
			"": func(t *rapid.T) {
				after, limit := anyID.Draw(t, "after"), rapid.IntRange(1, 40).Draw(t, "limit")
				want := slices.SortedFunc(maps.Keys(model), file.BlockID.Compare)
				want = slices.DeleteFunc(want, func(id file.BlockID) bool { return id.Compare(after) <= 0 })
				if got, want := set.after(after, limit), want[:min(limit, len(want))]; !slices.Equal(got, want) {
					t.Fatalf("got %v, want %v", got, want)
				}
			},
		})
	})
}

func TestTheIndexKeepsChangesMadeWhileItIsBuilt(t *testing.T) {
	m := replica.NewMemory(4, replica.Kind{Machine: data.New})
	defer m.Close()
	do := func(c *command.DataCommand) *command.DataResult {
		c.Version, c.Caller = data.Version, &command.DataCaller{}
		out, err := m.Propose(t.Context(), m.NewID(), command.Append(nil, c))
		res := &command.DataResult{}
		if err = cmp.Or(err, command.Unmarshal(out, res)); err != nil {
			t.Fatal(err)
		}
		return res
	}
	id := func(i int) file.BlockID { return file.BlockID{Node: 1, Boot: 1, Seq: uint64(i)} }
	const blocks = indexPage + 10
	ino := do(&command.DataCommand{Op: &command.DataCommand_Make{Make: &command.DataMake{
		Parent: uint64(file.Root), Name: []byte("f"), Mode: file.Regular | 0o644,
	}}}).Inode.Ino
	for i := range blocks {
		do(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: &command.DataCommit{
			Ino:    ino,
			Blocks: []*command.DataLocation{{Block: id(i).Bytes(), Size: 1, Nodes: []uint64{1}}},
			Pieces: []*command.DataPiece{{Off: int64(i), Len: 1, Block: id(i).Bytes()}},
		}}})
	}
	var x blockIndex
	complete, err := x.build(func(read func(storage.Reader) error) error {
		err := m.Local(read)
		x.apply(data.Placed{Block: id(0), Was: []uint64{1}, Now: []uint64{2}})
		x.apply(data.Placed{Block: id(blocks), Now: []uint64{2}})
		return err
	})
	if err != nil || complete {
		t.Fatalf("after one page: complete %v, %v", complete, err)
	}
	if got, last := x.list(2, file.BlockID{}, 10); !slices.Equal(got, []file.BlockID{id(0)}) || last {
		t.Errorf("node 2 has %v (last %v) within the first page, want only block 0", got, last)
	}
	if complete, err := x.build(m.Local); err != nil || !complete {
		t.Fatalf("after two pages: complete %v, %v", complete, err)
	}
	if got, last := x.list(1, file.BlockID{}, blocks); len(got) != blocks-1 || got[0] != id(1) || !last {
		t.Errorf("node 1 has %d blocks from %s (last %v), want all but block 0", len(got), got[0], last)
	}
	if got, _ := x.list(2, id(0), 10); !slices.Equal(got, []file.BlockID{id(blocks)}) {
		t.Errorf("node 2 has %v after block 0, want the new block", got)
	}
}

func TestGroupsShareTheRateOfANode(t *testing.T) {
	c := &Manager{cfg: Config{Rate: 1000}}
	for groups, want := range map[uint32]int64{0: 1000, 1: 1000, 8: 125} {
		if c.groups.Store(groups); c.nodeRate(1) != want {
			t.Errorf("with %d groups each has %d, want %d", groups, c.nodeRate(1), want)
		}
	}
}
