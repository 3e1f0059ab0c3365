package data

import (
	"errors"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

func diskOf(in *command.DataInode) file.Disk {
	d := in.Disk
	if d == nil {
		return file.Disk{}
	}
	return file.Disk{Image: true, New: d.New, Untrusted: d.Untrusted, Node: dc.NodeID(d.Node), Token: d.Token}
}

// anyWriter returns the holder of an image, or somebody who differs from it in one respect.
func (m *model) anyWriter(t *rapid.T) *command.DataDiskWriter {
	if !m.disk.Image {
		return nil
	}
	w := &command.DataDiskWriter{Token: m.disk.Token, Node: uint64(m.disk.Node), Made: rapid.Bool().Draw(t, "made")}
	switch rapid.SampledFrom([]string{"holder", "user", "earlier", "later", "node", "worker"}).Draw(t, "writer") {
	case "user":
		return nil
	case "earlier":
		w.Token--
	case "later":
		w.Token++
	case "node":
		w.Node++
	case "worker":
		w.Worker = true
	}
	return w
}

// takes checks the outcome of a change of the file's bytes, and tells whether that was to be made.
func (m *model) takes(t *rapid.T, w *command.DataDiskWriter, err error) bool {
	d := &m.disk
	holds := w != nil && d.Node != 0 && dc.NodeID(w.Node) == d.Node && w.Token == d.Token && (d.Untrusted || !w.Worker)
	switch {
	case !d.Image || holds:
		wantKind(t, err, nil)
		d.New = d.New && !w.GetMade()
	case w.GetToken() != 0 && w.Token != d.Token:
		wantKind(t, err, dc.Stale)
	default:
		wantKind(t, err, dc.NotOwner)
	}
	return err == nil
}

func (w *world) makeDisk(t *rapid.T) {
	dir, name := w.anyDir(t, "dir"), anyName(t, "name")
	res, err := w.do(&command.DataCommand{Op: &command.DataCommand_Make{Make: &command.DataMake{
		Parent: uint64(dir), Name: []byte(name), Mode: file.Regular | 0o600, Exclusive: true, Disk: true,
	}}})
	switch {
	case w.dirs[dir][name] != 0:
		wantKind(t, err, dc.Exists)
	case len(w.dirs[dir]) > 0:
		wantKind(t, err, dc.NotEmpty)
	default:
		wantKind(t, err, nil)
		w.dirs[dir][name] = inoOf(res.Inode)
		w.files[inoOf(res.Inode)] = &model{links: 1, disk: file.Disk{Image: true, New: true}}
	}
}

func (w *world) changeDisk(t *rapid.T) {
	const attach, restore = command.DataDiskChange_STEP_ATTACH, command.DataDiskChange_STEP_RESTORE
	ino := w.anyFile(t)
	m := w.files[ino]
	steps := []command.DataDiskChange_Step{attach, attach, command.DataDiskChange_STEP_TRUST, restore}
	c := &command.DataDiskChange{
		Step: rapid.SampledFrom(steps).Draw(t, "step"), Ino: uint64(ino), Node: rapid.Uint64Range(1, 2).Draw(t, "node"),
		Was:       m.disk.Token - rapid.SampledFrom([]uint64{0, 0, 1}).Draw(t, "behind"),
		Untrusted: rapid.Bool().Draw(t, "untrusted"), New: rapid.Bool().Draw(t, "new"),
	}
	var want error
	next := file.Disk{Image: true, New: m.disk.New, Token: m.disk.Token + 1}
	switch {
	case m.links == 0:
		want = dc.Stale
	case m.links > 1:
		want = dc.Invalid
	case c.Step == restore && m.disk.Image:
		want = dc.Exists
	case c.Step == restore:
		next.New, next.Untrusted = c.New, c.Untrusted
	case c.Step != attach:
	case !m.disk.Image:
		want = dc.NotOwner
	case c.Was != m.disk.Token:
		want = dc.Conflict
	case m.disk.Untrusted && !c.Untrusted:
		want = dc.Denied
	default:
		next.Node, next.Untrusted = dc.NodeID(c.Node), c.Untrusted
	}
	_, err := w.do(&command.DataCommand{Op: &command.DataCommand_Disk{Disk: c}})
	if wantKind(t, err, want); want == nil {
		m.disk = next
	}
}

func TestImagesOfDisksAgreeWithTheModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld()
		t.Repeat(map[string]func(*rapid.T){
			"": w.check, "disk": w.makeDisk, "change": w.changeDisk, "change2": w.changeDisk, "commit": w.write,
			"commit2": w.write, "make": w.make, "link": w.link, "unlink": w.unlink, "rename": w.rename,
			"append": w.appendTo, "truncate": w.truncate, "purge": w.purge, "copy": w.copy, "compact": w.compact,
			"copy inline": w.copyInline,
		})
	})
}

func TestWriteBackNeitherGetsNorMakesNorChangesADiskImage(t *testing.T) {
	w := newWorld()
	must := func(c *command.DataCommand) *command.DataResult {
		t.Helper()
		res, err := w.do(c)
		if err != nil {
			t.Fatal(err)
		}
		return res
	}
	create := &command.DataCommand{Op: &command.DataCommand_Make{Make: &command.DataMake{
		Parent: uint64(file.Root), Name: []byte(file.DiskImage), Mode: file.Regular, Disk: true,
	}}}
	ino := must(create).Inode.Ino
	attach := &command.DataDiskChange{Step: command.DataDiskChange_STEP_ATTACH, Ino: ino, Node: 1}
	must(&command.DataCommand{Op: &command.DataCommand_Disk{Disk: attach}})
	delegate := &command.DataDelegate{To: &command.DataDelegation{Id: 7, Node: 1}, Begin: true, Inos: []uint64{ino}}
	op := &command.DataCommand_Delegate{Delegate: delegate}
	if res := must(&command.DataCommand{Op: op}); len(res.Delegated) > 0 {
		t.Error("the image was delegated")
	}
	batch := func(c *command.DataCommand) *command.DataCommand {
		changes := &command.DataBatch{Delegation: 7, Changes: []*command.DataCommand{c}}
		return &command.DataCommand{Op: &command.DataCommand_Batch{Batch: changes}}
	}
	for _, writer := range []*command.DataDiskWriter{nil, {Token: 1, Node: 1}} {
		grow := &command.DataCommit{Ino: ino, Size: 1, Disk: writer}
		res := must(batch(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: grow}}))
		if res.Failure == "" || w.inode(file.Ino(ino)).Size != 0 {
			t.Errorf("a batch with the writer %v was applied", writer)
		}
	}
	if _, err := w.do(batch(create)); !errors.Is(err, dc.Invalid) {
		t.Errorf("a batch that makes an image: %v", err)
	}
}
