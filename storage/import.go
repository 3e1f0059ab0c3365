package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
)

// RowSource calls put for each row of a snapshot, in key order. put keeps none of its arguments.
type RowSource func(put func(key []byte, meta byte, value []byte) error) error

// Import creates a shard in dir, which must not exist, with the state that rows had after entry at and at the log's
// time clockMs. Unlike [Shard.Restore] it writes the rows only once, and cannot resume: after an error, remove dir.
func Import(ctx context.Context, dir string, at Mark, clockMs int64, rows RowSource) error {
	s := &Shard{dir: dir}
	name := generationPrefix + "1"
	if err := errors.Join(s.cfg.setDefaults(), os.MkdirAll(filepath.Dir(dir), 0o700), os.Mkdir(dir, 0o700),
		os.Mkdir(filepath.Join(dir, name), 0o700)); err != nil {
		return dc.Wrap(err, "storage.import", dir)
	}
	r, w := io.Pipe()
	written := make(chan error, 1)
	go func() {
		err := writeRows(w, at, clockMs, rows)
		w.CloseWithError(err)
		written <- err
	}()
	sr, err := openSnapshot(r)
	if err == nil {
		err = s.fill(ctx, filepath.Join(dir, name), sr)
	}
	stopped := errors.New("the import has stopped")
	r.CloseWithError(stopped)
	if cause := <-written; cause != nil && !errors.Is(cause, stopped) {
		return cause
	}
	if err == nil {
		err = fsync.WriteFile(filepath.Join(dir, currentFile), []byte(name+"\n"))
	}
	return dc.Wrap(err, "storage.import", dir)
}

// writeRows writes a snapshot stream of format 1, whose compression is the cheaper one.
func writeRows(w io.Writer, at Mark, clockMs int64, rows RowSource) error {
	if _, err := io.WriteString(w, snapshotMagic(1)); err != nil {
		return err
	}
	f := newFrames(w, 1)
	head := binary.AppendUvarint(binary.AppendUvarint([]byte{'h'}, uint64(at.Index)), uint64(at.Term))
	f.write(binary.AppendVarint(head, clockMs))
	frame, count := []byte{'r'}, uint64(0)
	err := rows(func(key []byte, meta byte, value []byte) error {
		count++
		if frame = appendBytes(append(appendBytes(frame, key), meta), value); len(frame) >= frameBytes {
			f.write(frame)
			frame = frame[:1]
		}
		return f.err
	})
	if err != nil {
		return err
	}
	if len(frame) > 1 {
		f.write(frame)
	}
	f.write(binary.AppendUvarint([]byte{'e'}, count))
	return f.flush()
}
