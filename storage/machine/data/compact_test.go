package data

import (
	"errors"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

func (w *world) stretch(ino file.Ino, from int64) (s Stretch) {
	_ = w.run.View(func(rd storage.Reader) error { s = NextStretch(rd, ino, from); return nil })
	return s
}

// copyOf copies a stretch, as a leader does, and gives the command that puts the copy in its place.
func (w *world) copyOf(ino file.Ino, s Stretch) *command.DataCommand {
	c, bytes := &command.DataCompact{Ino: uint64(ino)}, []byte(nil)
	for _, e := range s.Extents {
		bytes = append(bytes, w.blocks[e.Block][e.BlockOff:][:e.Len]...)
		c.Pieces = append(c.Pieces, &command.DataPiece{Off: e.Off, Len: e.Len, Block: e.Block.Bytes(), BlockOff: e.BlockOff})
	}
	c.Block = w.block(bytes)
	return &command.DataCommand{Op: &command.DataCommand_Compact{Compact: c}}
}

// copy and compact are two steps, so that anything may happen to the file in between. The model does not change.
func (w *world) copy(t *rapid.T) {
	ino := w.anyFile(t)
	if s := w.stretch(ino, rapid.Int64Range(0, 20_000).Draw(t, "from")); len(s.Extents) > 0 {
		w.copies = append(w.copies, w.copyOf(ino, s))
	}
}

func (w *world) compact(t *rapid.T) {
	if len(w.copies) == 0 {
		t.Skip("nothing was copied")
	}
	_, err := w.do(w.copies[0])
	wantKind(t, err, nil)
	w.copies = w.copies[1:]
}

func (w *world) overwrite(t *testing.T, ino uint64, off int64, n int) {
	t.Helper()
	l := w.block(make([]byte, n))
	put := &command.DataCommit{Ino: ino, Blocks: []*command.DataLocation{l}, Pieces: []*command.DataPiece{{Off: off, Len: int64(n), Block: l.Block}}}
	if _, err := w.do(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: put}}); err != nil {
		t.Fatal(err)
	}
}

func TestACompactionGoesRoundWhatWasWrittenMeanwhileAndLeavesTheTimes(t *testing.T) {
	w := newWorld()
	ino := makeFile(t, w, "f")
	w.overwrite(t, ino, 0, 10_000)
	for i := range int64(10) {
		w.overwrite(t, ino, i*1000, 600)
	}
	s := w.stretch(file.Ino(ino), 0)
	if s.Joints != 19 || s.Bytes != 10_000 || s.Dead != 6000 {
		t.Fatalf("%d joints in %d bytes, %d dead", s.Joints, s.Bytes, s.Dead)
	}
	c := w.copyOf(file.Ino(ino), s)
	w.overwrite(t, ino, 4500, 200)
	before := w.inode(file.Ino(ino))
	if _, err := w.do(c); err != nil {
		t.Fatal(err)
	}
	if in := w.inode(file.Ino(ino)); in.Extents != 3 || in.Version != before.Version+1 || in.Mtime != before.Mtime || in.Ctime != before.Ctime || in.Allocated != 10_000 {
		t.Errorf("%v, was %v", in, before)
	}
	c.GetCompact().Pieces[3].Len++
	if _, err := w.do(c); !errors.Is(err, dc.Invalid) {
		t.Errorf("pieces that overlap: %v", err)
	}
}

func TestOnlyTheOwnerSetsTimesWithACommit(t *testing.T) {
	w := newWorld()
	ino := makeFile(t, w, "f")
	for uid, want := range []bool{true, false} {
		put := &command.DataCommit{Ino: ino, HasInline: true, Inline: []byte("x"), Times: &command.DataTimes{Mtime: 7}}
		res, err := w.do(&command.DataCommand{Caller: &command.DataCaller{Uid: uint32(uid)}, Op: &command.DataCommand_Commit{Commit: put}})
		if err != nil || res.TimesSet != want || (res.Inode.Mtime == 7) != want || res.Inode.Ctime != w.now {
			t.Errorf("user %d: %v, %v", uid, res, err)
		}
	}
}
