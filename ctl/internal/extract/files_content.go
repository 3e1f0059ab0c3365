package extract

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/srv/backup"
	"missingos/srv/dc/file"
)

// maxOpenFiles is how many unfinished files stay open between their batches. Each further one costs a sync for each
// batch, since the kernel may forget the error of a closed file.
var maxOpenFiles = func() int64 {
	var limit unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // without it, none stays open
	return int64(min(limit.Cur/4, 1<<16))
}()

// An output is a file that is being written. Its batches run one after the other.
type output struct {
	*inode
	file    *os.File
	created bool
	failed  bool
	end     int64         // of what has been written
	idle    chan struct{} // closed when the latest batch has run; only writeFrames uses the field
}

// A fileBatch is pieces of one file that lie in one frame.
type fileBatch struct {
	pieces []piece
	blocks map[file.BlockID][]byte
	damage error // why there are no blocks
	last   bool  // of its file
}

// writeFrames reads each frame once, and writes its pieces to all files that have some. A file is created with its
// first batch and finished with its last. In the order of a file's offsets, a database would need another frame for
// nearly every page.
func (w *writer) writeFrames(ctx context.Context, located *sorter) error {
	steps, running := errgroup.WithContext(ctx)
	steps.SetLimit(maxWriters)
	pieces, unfinished := located.sorted(), map[file.Ino]*output{}
	list := func(emit func(backup.Place) error) error { return w.listFrames(located.sorted(), emit) }
	write := func(at backup.Place, blocks map[file.BlockID][]byte, damage error) error {
		for w.moreWanted(pieces) && pieces.peek().Frame == at && running.Err() == nil {
			it, b := w.items[pieces.peek().Ino], fileBatch{pieces: takeBatch(pieces), blocks: blocks, damage: damage}
			out := unfinished[it.ino]
			if out == nil {
				if it.names = slices.DeleteFunc(it.names, w.failures.covers); len(it.names) == 0 {
					continue
				}
				in, err := w.inode(it)
				if err != nil {
					return err
				}
				out = &output{inode: in}
				unfinished[it.ino] = out
			}
			it.pieces -= len(b.pieces)
			if b.last = it.pieces == 0; b.last {
				delete(unfinished, it.ino)
			}
			before, done := out.idle, make(chan struct{})
			out.idle = done
			steps.Go(func() error {
				defer close(done)
				if before != nil {
					<-before
				}
				return w.outcome(it, w.writeBatch(running, out, b))
			})
		}
		return cmp.Or(pieces.err, running.Err())
	}
	err := w.backup.ReadFrames(running, list, write)
	err = cmp.Or(steps.Wait(), err, ctx.Err())
	for _, out := range unfinished { // only after an error
		_ = w.closeFile(out)
	}
	return err
}

func (w *writer) listFrames(pieces *merge, emit func(backup.Place) error) error {
	var last backup.Place
	for w.moreWanted(pieces) {
		if at := pieces.take().Frame; at != last {
			last = at
			if err := emit(at); err != nil {
				return err
			}
		}
	}
	return pieces.err
}

// moreWanted skips the pieces of files that lack blocks, and tells whether another follows.
func (w *writer) moreWanted(pieces *merge) bool {
	for pieces.more() && w.items[pieces.peek().Ino].lacking {
		pieces.take()
	}
	return pieces.more()
}

func takeBatch(from *merge) []piece {
	first := from.take()
	pieces := []piece{first}
	for from.more() && from.peek().Frame == first.Frame && from.peek().Ino == first.Ino && len(pieces) < pageExtents {
		pieces = append(pieces, from.take())
	}
	return pieces
}

// writeBlockless restores an item that has no pieces.
func (w *writer) writeBlockless(ctx context.Context, in *inode, _ string) error {
	return w.writeBatch(ctx, &output{inode: in}, fileBatch{last: true})
}

// writeBatch removes a file that fails by itself, and ignores its further batches.
func (w *writer) writeBatch(ctx context.Context, out *output, b fileBatch) error {
	if out.failed {
		return nil
	}
	err := w.open(out)
	if err == nil && out.file != nil {
		err = w.writePieces(ctx, out, b)
	}
	switch {
	case err == nil && b.last:
		return w.finishFile(out.inode, w.staging.path(out.names[0]))
	case err == nil:
		return nil
	}
	out.failed, _ = true, w.closeFile(out)
	if out.created && concernsOneFile(err) {
		if failure := os.Remove(w.staging.path(out.names[0])); failure != nil { // a part must never be published
			return fmt.Errorf("%v, and then %v", err, failure)
		}
	}
	return err
}

// open creates a file under the first of its names that the target accepts, with the bytes that its rows hold, or
// opens it again. Only a regular file is then open.
func (w *writer) open(out *output) error {
	if out.file != nil {
		return nil
	} else if out.created {
		return w.openFile(out, unix.O_NOFOLLOW)
	}
	err := w.create(out)
	for concernsOneFile(err) && len(out.names) > 1 {
		w.leaveOut(err, out.names[0])
		out.names = out.names[1:]
		err = w.create(out)
	}
	if out.created = err == nil; out.file == nil {
		return err
	}
	err = w.writeAt(out, out.Inline, out.InlineOff) // extents lie on top of it
	for _, e := range out.inline {
		if err == nil {
			err = w.writeAt(out, e.Inline, e.Off)
		}
	}
	return err
}

func (w *writer) create(out *output) error {
	switch kind, path := out.Mode&file.TypeMask, w.staging.path(out.names[0]); kind {
	case unix.S_IFREG:
		return w.openFile(out, os.O_CREATE|os.O_EXCL)
	case unix.S_IFLNK:
		return os.Symlink(string(out.Target), path)
	default:
		return syscall("mknod", path, func() error { return unix.Mknod(path, kind|0o600, int(out.Rdev)) })
	}
}

func (w *writer) openFile(out *output, flags int) (err error) {
	if out.file, err = os.OpenFile(w.staging.path(out.names[0]), os.O_WRONLY|flags, 0o600); err == nil {
		w.openFiles.Add(1)
	}
	return err
}

func (w *writer) closeFile(out *output) (err error) {
	if out.file != nil {
		err, out.file = out.file.Close(), nil
		w.openFiles.Add(-1)
	}
	return err
}

// writePieces syncs and closes the file after its last batch, or if too many are open.
func (w *writer) writePieces(ctx context.Context, out *output, b fileBatch) error {
	for _, p := range b.pieces {
		if err := cmp.Or(w.writePiece(out, p, b), ctx.Err()); err != nil {
			return err
		}
	}
	if b.last {
		return cmp.Or(w.endContent(out), out.file.Sync(), w.closeFile(out))
	} else if w.openFiles.Load() > maxOpenFiles {
		return cmp.Or(out.file.Sync(), w.closeFile(out))
	}
	return nil
}

func (w *writer) writePiece(out *output, p piece, b fileBatch) error {
	switch block := b.blocks[p.Block]; {
	case p.BlockOff >= 0 && p.BlockOff <= int64(len(block))-int64(p.Len):
		return w.writeAt(out, block[p.BlockOff:][:p.Len], p.Off)
	case w.backup.Salvaging():
		out.miss(p)
		return nil
	}
	damage := cmp.Or(b.damage, w.inconsistent("an extent lies outside block %s", p.Block))
	return fmt.Errorf("%w; %s", damage, SalvageAdvice)
}

// endContent sets the size. It clears the inline run where a missing extent would have covered its outdated bytes.
func (w *writer) endContent(out *output) error {
	for _, r := range out.missing {
		from, to := max(r.Offset, out.InlineOff), min(r.end(), out.InlineOff+int64(len(out.Inline)))
		if err := w.writeAt(out, make([]byte, max(to-from, 0)), from); err != nil {
			return err
		}
	}
	if out.end < out.Size {
		return out.file.Truncate(out.Size)
	}
	return nil
}

func (w *writer) writeAt(out *output, p []byte, at int64) error {
	if p = p[:max(min(int64(len(p)), out.Size-at), 0)]; len(p) == 0 {
		return nil
	}
	n, err := out.file.WriteAt(p, at)
	out.end = max(out.end, at+int64(n))
	w.progress.Done.Add(int64(n))
	return err
}
