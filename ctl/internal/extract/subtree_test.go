package extract

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
	"missingos/storage/storagetest"
)

// A dataGroup is a cut of one group, with a destination for backups of its directory /home/ada.
type dataGroup struct {
	*testing.T
	state  *storagetest.Run
	blocks []string // by the Seq of their ids
	lost   bool     // no block can be read
	dest   store.Dir
}

func blockID(i int) file.BlockID { return file.BlockID{Node: 1, Boot: 1, Seq: uint64(i)} }

func noPhase(string) *backup.Progress { return new(backup.Progress) }

func (g *dataGroup) Rows(_ context.Context, _ dc.GroupID, _ []byte, fn func(cut.Row) error) error {
	for k, v := range g.state.Copy().Scan(storage.Span{}) {
		if err := fn(cut.Row{Key: k, Value: v}); err != nil {
			return err
		}
	}
	return nil
}

func (g *dataGroup) Blocks(_ context.Context, fn func(cut.Block) error) error {
	for i, content := range g.blocks {
		g.must(fn(cut.Block{ID: blockID(i), Size: len(content), Optional: true}))
	}
	return nil
}

func (g *dataGroup) ReadBlock(_ context.Context, b cut.Block) ([]byte, error) {
	if g.lost {
		return nil, nil
	}
	return []byte(g.blocks[b.ID.Seq]), nil
}

func (g *dataGroup) Release(dc.GroupID) {}

func (g *dataGroup) must(err error) {
	g.Helper()
	if err != nil {
		g.Fatal(err)
	}
}

func (g *dataGroup) do(c *command.DataCommand) (ino uint64) {
	c.Version, c.Caller = data.WritebackVersion, &command.DataCaller{}
	out, err := g.state.Apply(command.Append(nil, c))
	g.must(err)
	var res command.DataResult
	g.must(command.Unmarshal(out, &res))
	return res.GetInode().GetIno()
}

func (g *dataGroup) create(dir uint64, name string, kind uint32) uint64 {
	m := &command.DataMake{Parent: dir, Name: []byte(name), Mode: kind | 0o755}
	return g.do(&command.DataCommand{Op: &command.DataCommand_Make{Make: m}})
}

// write makes a part of a block the beginning of a file.
func (g *dataGroup) write(ino uint64, block int, from, size int64) {
	id := blockID(block).Bytes()
	g.do(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: &command.DataCommit{
		Ino: ino, Size: size, Pieces: []*command.DataPiece{{Len: size, Block: id, BlockOff: from}},
		Blocks: []*command.DataLocation{{Block: id, Size: uint32(len(g.blocks[block])), Nodes: []uint64{1}}},
	}}})
}

func (g *dataGroup) backUp() (_ *backup.Backup, missing []file.BlockID) {
	from := backup.Cut{Cluster: "c", SecretKeys: []byte("keys"), Groups: []cut.Group{
		{ID: 1, Name: "meta", Kind: dc.KindMeta}, {ID: 2, Name: "data/0", Kind: dc.KindData, Index: 9, Term: 1},
	}}
	s, err := OpenSubtree(g.Context(), from, g, SubtreeConfig{Path: "/home/ada", TempDir: g.TempDir(), Phase: noPhase})
	g.must(err)
	defer func() { g.must(s.Close()) }()
	if len(s.Cut.Groups) != 1 || s.Cut.SecretKeys != nil {
		g.Errorf("the source has other groups, or the keys of secrets: %+v", s.Cut)
	}
	w, err := backup.OpenWriter(g.Context(), g.dest, backup.WriterConfig{
		Cluster: "c", Path: "/dc/data/home/ada",
		Missing: func(id file.BlockID) { missing = append(missing, s.ClusterID(id)) },
	})
	g.must(err)
	defer w.Close()
	_, err = w.Create(g.Context(), s.Cut, s)
	g.must(err)
	repo, err := backup.Open(g.Context(), g.dest, nil)
	g.must(err)
	b, err := repo.Backup(g.Context(), "")
	g.must(err)
	return b, missing
}

func TestABackupOfATreeHasNothingFromOutside(t *testing.T) {
	g := &dataGroup{T: t, state: storagetest.New(data.New()), dest: store.Dir(t.TempDir())}
	g.blocks = []string{"private shared later private", "private"}
	home := g.create(uint64(file.Root), "home", file.Dir)
	ada := g.create(home, "ada", file.Dir)
	g.write(g.create(home, "private 0", file.Regular), 0, 0, 28)
	g.write(g.create(home, "private 1", file.Regular), 1, 0, 7)
	f := g.create(home, "private link", file.Regular)
	link := &command.DataLink{Ino: f, Parent: ada, Name: []byte("f")}
	g.do(&command.DataCommand{Op: &command.DataCommand_Link{Link: link}})

	for _, want := range []string{"shared", "shared later"} { // the second needs more of a block that is stored
		g.write(f, 0, 8, int64(len(want)))
		b, _ := g.backUp()
		var all []byte
		g.must(b.Rows(t.Context(), 2, func(row cut.Row) error { all = cut.AppendRow(all, row); return nil }))
		g.must(b.Blocks(t.Context(), func(_ file.BlockID, p []byte) error { all = append(all, p...); return nil }))
		if bytes.Contains(all, []byte("private")) {
			t.Errorf("the backup has %q", all)
		}
		source, err := Open(b, t.TempDir(), noPhase)
		g.must(err)
		to := filepath.Join(t.TempDir(), "f")
		_, err = source.Files(t.Context(), "home/ada/f", to)
		g.must(source.Close())
		if got, _ := os.ReadFile(to); err != nil || string(got) != want {
			t.Errorf("restored %q (%v), want %q", got, err, want)
		}
	}

	g.write(f, 0, 0, 20)
	g.lost = true
	if b, missing := g.backUp(); b.MissingBlocks != 1 || !slices.Equal(missing, []file.BlockID{blockID(0)}) {
		t.Errorf("%d blocks are missing, named %v; want the shared one", b.MissingBlocks, missing)
	}
}
