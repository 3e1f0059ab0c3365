package replication

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"missingos/srv/dc"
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

func TestBlockSetStaysOrderedAcrossPages(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var set blockSet
	var ids []file.BlockID
	for _, i := range random.Perm(16 * maxPageChunks) { // two in each chunk
		id := file.BlockID{Node: 1, Seq: uint64(i) << (chunkBits - 1)}
		set.add(id)
		ids = append(ids, id)
	}
	for ; len(ids) > 0; ids = ids[:len(ids)/2] {
		var got []file.BlockID
		for page := set.after(file.BlockID{}, 7); len(page) > 0; page = set.after(page[len(page)-1], 7) {
			got = append(got, page...)
		}
		if !slices.Equal(got, slices.SortedFunc(slices.Values(ids), file.BlockID.Compare)) {
			t.Fatalf("got %d ids, want %d in order", len(got), len(ids))
		}
		for _, id := range ids[len(ids)/2:] {
			set.remove(id)
		}
	}
	if len(set.pages) != 0 {
		t.Errorf("%d pages are left", len(set.pages))
	}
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

// BenchmarkWorkersBlocks adds and removes an id among 500,000 of workers, each of which is a chunk of its own.
func BenchmarkWorkersBlocks(b *testing.B) {
	const workers, each = 2000, 250
	var set blockSet
	for n := range dc.NodeID(workers) {
		for second := range int64(each) {
			set.add(file.WorkerBlockID(n, time.Unix(second, 0), 0))
		}
	}
	for n := dc.NodeID(0); b.Loop(); n = (n + 997) % workers {
		id := file.WorkerBlockID(n, time.Unix(each, 0), 0)
		set.add(id)
		set.remove(id)
	}
}
