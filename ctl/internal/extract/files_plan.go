package extract

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/machine/data"
)

// pageExtents is how many extents are read, or handed to a writer, at a time.
const pageExtents = 4096

// A piece is an extent that lies in a block. Its fields are exported for encoding/binary.
type piece struct {
	Ino           file.Ino
	Off, BlockOff int64
	Block         file.BlockID
	Frame         backup.Place
	Len           uint32
}

func byBlock(a, b piece) int { return a.Block.Compare(b.Block) }

func byFrame(a, b piece) int {
	return cmp.Or(cmp.Compare(a.Frame.Pack, b.Frame.Pack), cmp.Compare(a.Frame.Offset, b.Frame.Offset),
		cmp.Compare(a.Ino, b.Ino), cmp.Compare(a.Off, b.Off))
}

// A content is what is known of a file's bytes apart from its pieces.
type content struct {
	bytes   int64         // without holes
	inline  []file.Extent // a group has few
	pieces  int           // that the backup has, and that no writer has been given yet
	missing []Range       // in any order
	lacking bool          // the file is left out, because the backup lacks blocks
}

// plan adds the pieces of all files to located, with their frames. It returns the items that have none and are no
// directories.
func (w *writer) plan(ctx context.Context, located *sorter) (blockless []*item, _ error) {
	w.phase("finding blocks")
	wanted, err := w.newSorter(byBlock)
	if err != nil {
		return nil, err
	}
	defer wanted.close()
	items := slices.SortedFunc(maps.Values(w.items), func(a, b *item) int { return cmp.Compare(a.ino, b.ino) })
	for _, it := range items {
		if err := cmp.Or(ctx.Err(), w.survey(ctx, it, wanted)); err != nil && !w.skips(it, err) {
			return nil, err
		}
	}
	if err := wanted.flush(); err != nil {
		return nil, err
	}
	if err := w.locate(ctx, wanted.sorted(), located); err != nil {
		return nil, err
	}
	for _, it := range items {
		switch {
		case it.lacking && it.names[0] == ".":
			return nil, dc.Errorf(dc.NotFound, "", w.shownPath(""),
				"backup %s lacks some of its blocks; try an earlier one with --backup; %s", w.backup.ID, SalvageAdvice)
		case it.lacking:
			for _, name := range it.names {
				w.result.MissingFiles = append(w.result.MissingFiles, w.shownPath(name))
			}
			continue
		case !it.dir && it.pieces == 0:
			blockless = append(blockless, it)
		}
		w.result.Bytes += it.bytes
	}
	return blockless, located.flush()
}

// survey reads the extents of an item, and adds those in blocks to wanted.
func (w *writer) survey(ctx context.Context, it *item, wanted *sorter) error {
	in, err := w.inode(it)
	if err != nil {
		return err
	}
	rd, err := w.reader(it.ino)
	if err != nil {
		return err
	}
	w.owners[in.Uid], it.bytes = true, int64(len(in.Inline))
	if in.Disk != nil {
		w.images = append(w.images, it.names...)
	}
	for from := int64(0); from < in.Size && ctx.Err() == nil; {
		var page []file.Extent
		page, from = data.Extents(rd, in.DataInode, from, pageExtents)
		for _, e := range page {
			length := min(e.Len, in.Size-e.Off)
			switch {
			case length <= 0: // fallocate may have put it beyond the end
				continue
			case len(e.Inline) > 0:
				it.inline = append(it.inline, e)
			default:
				p := piece{Ino: it.ino, Off: e.Off, Len: uint32(length), Block: e.Block, BlockOff: e.BlockOff}
				err = wanted.add(p)
			}
			if err != nil {
				return err
			}
			it.bytes += length
		}
	}
	it.bytes = min(it.bytes, in.Size)
	return ctx.Err()
}

// locate merges pieces with the backup's index. Both are in the order of the blocks' ids.
func (w *writer) locate(ctx context.Context, wanted *merge, located *sorter) error {
	if !wanted.more() {
		return wanted.err
	}
	needs := func(below *file.BlockID) bool {
		return wanted.more() && (below == nil || wanted.peek().Block.Compare(*below) < 0)
	}
	err := w.backup.SomePlaces(ctx, needs, func(id file.BlockID, at backup.Place) error {
		for wanted.more() && wanted.peek().Block.Compare(id) < 0 {
			w.lack(wanted.take())
		}
		for wanted.more() && wanted.peek().Block == id {
			p := wanted.take()
			p.Frame = at
			w.items[p.Ino].pieces++
			if err := located.add(p); err != nil {
				return err
			}
		}
		return cmp.Or(wanted.err, ctx.Err())
	})
	for err == nil && wanted.more() {
		w.lack(wanted.take())
	}
	return cmp.Or(err, wanted.err)
}

// lack notes a piece whose block is not in the backup.
func (w *writer) lack(p piece) {
	if it := w.items[p.Ino]; w.backup.Salvaging() {
		it.miss(p)
	} else {
		it.lacking = true
	}
}
