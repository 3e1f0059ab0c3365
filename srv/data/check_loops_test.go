package data_test

import (
	"encoding/binary"
	"fmt"
	"testing"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

func rowKey(kind byte, ino file.Ino, name string) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{0, 0, kind}, uint64(ino)), name...)
}

// damage changes an inode and writes rows of it, as a faulty group would that had borrowed it.
func (g *guardedTree) damage(ino file.Ino, change func(*command.DataInode), rows ...*command.DataRow) {
	group := g.d.GroupOf(ino.Slot())
	g.must(g.c.Groups[group].Local(func(rd storage.Reader) error {
		in, err := data.Inode(rd, ino)
		change(in)
		rows = append(rows, &command.DataRow{Key: rowKey('I', ino, ""), Value: command.Append(nil, in)})
		return err
	}))
	for _, c := range []*command.DataCommand{
		{Op: &command.DataCommand_Lend{Lend: &command.DataLend{Id: 1, Ino: uint64(ino)}}},
		{Op: &command.DataCommand_Settle{Settle: &command.DataSettle{Id: 1, Rows: rows}}},
	} {
		c.Version = data.SpreadVersion
		_, err := g.d.Command(g.t.Context(), group, command.Append(nil, c))
		g.must(err)
	}
}

func TestACheckFindsAndRepairsALoopThroughTwoGroups(t *testing.T) {
	t.Parallel()
	g, ctx := newGuardedTree(t), as(t, 1)
	a, b := g.make("a", file.Dir|0o755), file.Ino(0)
	for i := 0; b == 0 || g.d.GroupOf(b.Slot()) == g.d.GroupOf(a.Slot()); i++ {
		b = g.make(fmt.Sprint("a/", i), file.Dir|0o755)
	}
	findings := func(repair bool) (all []*dcpb.DataFinding) {
		for _, part := range []string{"entries", "inodes"} {
			for group := range g.c.Groups {
				out, err := g.d.Check(ctx, group, &dcpb.DataCheckRequest{Part: part, Repair: repair})
				g.must(err)
				all = append(all, out.Findings...)
			}
		}
		return all
	}
	entry := command.Append(nil, &command.DataDentry{Ino: uint64(a), Type: file.Dir})
	g.damage(file.Root, func(in *command.DataInode) { in.Nlink-- },
		&command.DataRow{Key: rowKey('D', file.Root, "a"), Deleted: true})
	g.damage(b, func(in *command.DataInode) { in.Nlink++ }, &command.DataRow{Key: rowKey('D', b, "a"), Value: entry})
	g.damage(a, func(in *command.DataInode) { in.Parent = uint64(b) })
	if found := findings(false); len(found) == 0 || found[0].Text != "the directory lies in itself" {
		t.Fatalf("the check finds %v", found)
	}
	findings(true)
	if found := findings(false); len(found) > 0 {
		t.Errorf("after the repair it finds %v", found)
	}
	_, err := g.d.Lookup(ctx, file.Root, file.LostAndFound)
	g.must(err)
}
