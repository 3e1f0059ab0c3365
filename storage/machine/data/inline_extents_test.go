package data

import (
	"errors"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// copyInline is copy for the inline extents of a file.
func (w *world) copyInline(t *rapid.T) {
	from := w.anyFile(t)
	_ = w.run.View(func(rd storage.Reader) error {
		if ino, s := NextInline(rd, from, 0); ino != 0 {
			c := w.copyOf(ino, s)
			c.GetCompact().InlineOnly = true
			w.copies = append(w.copies, c)
		}
		return nil
	})
}

// checkInline requires that the inline extents of a file are listed, and nothing else.
func checkInline(t *rapid.T, rd storage.Reader, ino file.Ino, extents []file.Extent) {
	var listed, want []int64
	for k := range rd.Scan(prefix(inoKey(kindInline, ino, 0))) {
		listed = append(listed, extentOffset(k))
	}
	for _, e := range extents {
		if len(e.Inline) > 0 {
			want = append(want, e.Off)
		}
	}
	if !slices.Equal(listed, want) {
		t.Fatalf("%s lists inline extents at %v, and has them at %v", ino, listed, want)
	}
}

func (w *world) commitPiece(ino uint64, p *command.DataPiece) error {
	c := &command.DataCommit{Ino: ino, Pieces: []*command.DataPiece{p}}
	_, err := w.do(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: c}})
	return err
}

func (w *world) overwriteInline(t *testing.T, ino uint64, off int64, n int) (block []byte) {
	t.Helper()
	p := make([]byte, n)
	block = w.block(p).Block
	if err := w.commitPiece(ino, &command.DataPiece{Off: off, Len: int64(n), Block: block, Inline: p}); err != nil {
		t.Fatal(err)
	}
	return block
}

func TestInlineExtentsMoveHoweverManyOthersLieBetween(t *testing.T) {
	w := newWorld()
	ino := makeFile(t, w, "f")
	const others = 2*rowsPerStep + 10
	for i := range int64(others) {
		w.overwrite(t, ino, 10+i, 1)
	}
	w.overwriteInline(t, ino, 0, 10)
	w.overwriteInline(t, ino, 10+others, 10)
	listed := func() (s Stretch) {
		_ = w.run.View(func(rd storage.Reader) error { _, s = NextInline(rd, 0, 0); return nil })
		return s
	}
	c := w.copyOf(file.Ino(ino), listed())
	c.GetCompact().InlineOnly = true
	if _, err := w.do(c); err != nil || len(c.GetCompact().Pieces) != 2 || listed().Bytes != 0 {
		t.Errorf("%d bytes are left inline after %v: %v", listed().Bytes, c, err)
	}
}

func TestAnInlineExtentIsNoReferenceToABlock(t *testing.T) {
	w := newWorld()
	from, to := makeFile(t, w, "from"), makeFile(t, w, "to")
	w.overwrite(t, from, 0, 9000)
	block := w.overwriteInline(t, from, 1000, 100)
	for off, want := range map[int64]int64{0: 1000, 1000: 0, 1050: 0, 1100: 7900} {
		c := &command.DataClone{From: from, FromOff: off, To: to, Len: 9000}
		res, err := w.do(&command.DataCommand{Op: &command.DataCommand_Clone{Clone: c}})
		if err != nil || res.Offset != want {
			t.Errorf("a clone from %d shares %d bytes, want %d: %v", off, res.GetOffset(), want, err)
		}
	}
	_ = w.run.View(func(rd storage.Reader) error {
		if HasBlock(rd, file.Ino(from), 1000, block) || BlockCount(rd) != 1 {
			t.Errorf("it allows reading the block of its name, or there are %d blocks instead of 1", BlockCount(rd))
		}
		return nil
	})
}

func TestAnInlinePieceHasItsLengthAndAName(t *testing.T) {
	w := newWorld()
	ino, block := makeFile(t, w, "f"), w.block(nil).Block
	for _, p := range []*command.DataPiece{{Len: 2, Block: block, Inline: []byte("x")}, {Len: 1, Inline: []byte("x")}} {
		if err := w.commitPiece(ino, p); !errors.Is(err, dc.Invalid) {
			t.Errorf("%v: %v, want a refusal", p, err)
		}
	}
}

func TestInlineExtentsEndAPageEarly(t *testing.T) {
	w := newWorld()
	ino := makeFile(t, w, "f")
	for i := range int64(10) {
		w.overwriteInline(t, ino, i*file.MaxInlineCommitBytes, file.MaxInlineCommitBytes)
	}
	in := w.inode(file.Ino(ino))
	_ = w.run.View(func(rd storage.Reader) error {
		if page, to := Extents(rd, in, 0, file.MaxExtentsPage); to != inlinePageBytes || page[len(page)-1].End() != to {
			t.Errorf("a page of %d extents up to %d", len(page), to)
		}
		return nil
	})
}
