package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/pb"
	"github.com/dgraph-io/ristretto/v2/z"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/dc/retry"
	"missingos/storage/segment"
)

// A Fetch opens a stream of what is asked for, from any sender. dc.Stale means that no sender has the state asked for any more.
type Fetch func(ctx context.Context, p Pull) (io.ReadCloser, error)

const (
	fetchTries = 4                      // in a row that bring nothing
	fetchPause = 250 * time.Millisecond // after the first of them; after each further one twice as long

	// spaceWait is how long a transfer that is out of space keeps its rows. The senders let its state go meanwhile, and
	// a later one may be smaller.
	spaceWait = 2 * time.Minute
)

// A Receipt is how far a snapshot is that a shard receives.
type Receipt struct {
	Index dc.Index // of the entry whose state it is
	Bytes uint64   // of rows, before compression, that are there
	Size  uint64   // of all, about; 0 if the sender does not say
	Whole bool     // all are there: they are being put in place
}

// Receiving tells how far the snapshot is that is being received; false if none is.
func (s *Shard) Receiving() (Receipt, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.receipt == nil {
		return Receipt{}, false
	}
	return *s.receipt, true
}

// received says so; nil is the end.
func (s *Shard) received(in *incoming) {
	var r *Receipt
	if in != nil {
		r = &Receipt{in.mark.Index, in.taken, in.size, in.whole}
		s.transferred(in.mark.Index, phaseReceiving, in.taken, in.size)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.receipt = r
}

// Restore replaces the whole state by a snapshot of entry atLeast or a later one. First the rows are received into a file (incoming.go). When a stream
// breaks off, Restore asks for what is missing; when it gives up or the process ends, the next Restore does. Then the
// new state is built in a directory of its own and made durable there; the rename of CURRENT is the moment it counts, so a crash at any time
// leaves the old state or the new. Views that are open keep reading the old state, and entries may be applied until
// the rows are complete. A stream that is damaged is refused (dc.Corrupt) and changes nothing. Observers get [Restored].
func (s *Shard) Restore(ctx context.Context, atLeast dc.Index, fetch Fetch) error {
	s.receiving.Lock()
	defer s.receiving.Unlock()
	s.mu.Lock()
	failed, distrust := s.failed, s.distrust
	s.mu.Unlock()
	if failed != nil {
		return failed
	}
	in, err := openIncoming(ctx, s.dir, s.cfg.hooks, func(in *incoming) {
		s.transferred(in.mark.Index, phaseRereading, in.taken, in.size)
	})
	if err != nil {
		return dc.Wrap(err, "storage.restore", s.dir)
	}
	defer in.file.Close()
	if distrust {
		if err := in.clear(); err != nil {
			return dc.Wrap(err, "storage.restore", s.dir)
		}
		s.mu.Lock()
		s.distrust = false
		s.mu.Unlock()
	}
	in.grown = s.received
	s.received(in)
	defer s.received(nil)
	err = s.receive(ctx, in, atLeast, fetch)
	if err == nil {
		err = s.install(ctx, in)
	}
	noSpace := errors.Is(err, dc.NoSpace) || errors.Is(err, syscall.ENOSPC)
	if errors.Is(err, dc.Corrupt) || noSpace && s.Transfer().Stalled > spaceWait {
		err = errors.Join(err, in.clear()) // the next try must not begin with the same
	}
	if s.incoming = in.mark.Index; err != nil {
		return dc.Wrap(err, "storage.restore", s.dir)
	}
	if err := errors.Join(os.Remove(in.path), fsync.Path(s.dir), s.cfg.hooks.at("incoming removed")); err != nil {
		s.cfg.Log.Warn("cannot remove the rows of a restored snapshot", "err", err) // Checkpoint and Open try again
	} else {
		s.incoming = 0
	}
	return nil
}

// receive makes in whole.
func (s *Shard) receive(ctx context.Context, in *incoming, atLeast dc.Index, fetch Fetch) error {
	backoff := retry.Backoff{First: s.cfg.hooks.pause, Max: time.Minute}
	for try := 1; !in.whole || in.mark.Index < atLeast; try++ {
		got, err := s.ask(ctx, in, fetch)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, dc.Stale) && in.want().At != 0:
			s.cfg.Log.Info("restarting a snapshot transfer: no replica has that state any more",
				"index", uint64(in.mark.Index), "rows", in.rows)
			if err := in.clear(); err != nil {
				return err
			}
		case errors.Is(err, dc.Corrupt), ctx.Err() != nil:
			return err
		case got:
			try = 0
			backoff.Reset()
		case try == fetchTries:
			return err
		default:
			backoff.Wait(ctx)
		}
	}
	return nil
}

// ask has one sender stream. got tells whether less is missing than before.
func (s *Shard) ask(ctx context.Context, in *incoming, fetch Fetch) (got bool, err error) {
	empty := in.rows == 0
	r, err := fetch(ctx, in.want())
	if err != nil {
		return false, err
	}
	goesOn, got, err := in.take(ctx, r)
	return got && (goesOn || empty), errors.Join(err, r.Close())
}

// install makes the state that in holds the shard's.
func (s *Shard) install(ctx context.Context, in *incoming) error {
	if err := s.checkFits(in); err != nil {
		return err
	}
	s.apply.Lock()
	defer s.apply.Unlock()
	if err := s.writeRecentApplying(); err != nil {
		return err
	}
	s.checkpoint.Lock()
	defer s.checkpoint.Unlock()
	s.mu.Lock()
	old, failed := s.gen, s.failed
	s.mu.Unlock()
	if failed != nil {
		return failed
	}
	g, l, err := s.build(ctx, successor(old.path), in)
	if err != nil {
		return err
	}
	s.mu.Lock()
	for s.paused { // the old files are being opened
		s.free.Wait()
	}
	old.remove, old.keep = true, s.aside
	s.aside = ""
	old.unrefLocked()
	s.adoptLocked(g, l)
	s.mu.Unlock()
	for _, fn := range s.observers {
		fn(l.applied, []any{Restored{}})
	}
	return nil
}

// checkFits refuses a state whose tables would use up the disk. MakeRoom notices that too late if there are several,
// since Badger writes them in the background.
func (s *Shard) checkFits(in *incoming) error {
	const spareBytes = 2 * tableBytesMax
	needed, usable := in.stored+spareBytes, s.freeBytes()+s.cfg.ReleasableBytes()
	if in.stored > tableBytesMax && needed > usable {
		return fmt.Errorf("the state needs %d MiB, and %d MiB can be used: %w",
			needed/dc.MiB, usable/dc.MiB, syscall.ENOSPC)
	}
	return nil
}

// successor names the generation after the one at path.
func successor(path string) string {
	n, _ := strconv.Atoi(strings.TrimPrefix(filepath.Base(path), generationPrefix))
	return filepath.Join(filepath.Dir(path), generationPrefix+strconv.Itoa(n+1))
}

// build makes the next generation at path and the current one on disk.
func (s *Shard) build(ctx context.Context, path string, in *incoming) (g *generation, l *ledger, err error) {
	sr, err := in.stream()
	if err != nil {
		return nil, nil, err
	}
	sr.size = in.taken // the sender could only estimate it
	if err := errors.Join(os.RemoveAll(path), os.Mkdir(path, 0o700), s.cfg.hooks.at("generation made")); err != nil {
		return nil, nil, err
	}
	current := filepath.Join(s.dir, currentFile)
	defer func() {
		if err == nil {
			return
		}
		// Without CURRENT naming it the directory is rubbish. If it is named, the failure came after the rename and is reported
		// while the old state goes on; so the name is taken back.
		err = errors.Join(err, fsync.WriteFile(current, []byte(filepath.Base(s.gen.path)+"\n")), os.RemoveAll(path))
	}()
	if err := s.fill(ctx, path, sr); err != nil {
		return nil, nil, err
	}
	if g, err = openGeneration(path, &s.cfg, &s.open); err != nil {
		return nil, nil, err
	}
	closeNew := func() error { defer s.open.Done(); g.suspicion.stop(); return g.db.Close() }
	if l, err = g.load(s.machine); err != nil {
		return nil, nil, errors.Join(err, closeNew())
	}
	if err := errors.Join(s.cfg.hooks.at("generation opened"), s.cfg.hooks.replaceFile(current, []byte(filepath.Base(path)+"\n"))); err != nil {
		return nil, nil, errors.Join(err, closeNew())
	}
	return g, l, nil
}

// fill loads the stream into a new Badger directory as sorted tables, without going through memtables, and checkpoints it.
func (s *Shard) fill(ctx context.Context, path string, sr *snapshotReader) (err error) {
	tableSize := s.cfg.restoredTableBytes(path, int64(sr.size))
	db, err := openManaged(badgerOptions(path, &s.cfg, true).WithBaseTableSize(tableSize))
	if err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, db.Close(), s.cfg.hooks.at("generation closed"))
		if err == nil {
			err = errors.Join(syncAll(path), fsync.Path(s.dir), s.cfg.hooks.at("generation synced"))
		}
		if err == nil {
			err = s.cfg.hooks.writeCheckpoint(path, sr.mark, &sr.clock, s.cfg.BootID)
		}
	}()
	files := segment.NewStore(path)
	if err := errors.Join(s.load(ctx, db, files, sr), files.Close()); err != nil {
		return err
	}
	if err := s.cfg.hooks.at("rows loaded"); err != nil {
		return err
	}
	w := writer{db: db, version: uint64(sr.mark.Index)}
	w.set([]byte(appliedKey), encodeApplied(sr.mark, sr.clock, s.cfg.BootID), 0)
	w.commit()
	return w.err
}

// load writes the rows of the stream at the version of the snapshot.
func (s *Shard) load(ctx context.Context, db *badger.DB, files *segment.Store, sr *snapshotReader) error {
	w := db.NewStreamWriter()
	defer w.Cancel()
	if err := w.PrepareIncremental(); err != nil { // Prepare would first drop everything, which takes 0.1 s even when there is nothing
		return err
	}
	for loaded := uint64(0); ; loaded += uint64(len(sr.payload)) {
		s.transferred(sr.mark.Index, phaseInstalling, loaded, sr.size)
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := s.cfg.roomForTables(db, tableBuilders+1); err != nil { // the stream has fitted, but its tables may not
			return err
		}
		rows, done, err := sr.next()
		if err != nil {
			return err
		}
		if done {
			return w.Flush()
		}
		buf := z.NewBuffer(frameBytes+dc.KiB, "storage.restore")
		for _, r := range rows {
			if r.meta == segmentPiece {
				err = errors.Join(err, restorePiece(files, r))
				continue
			}
			badger.KVToBuffer(&pb.KV{Key: r.key, Value: r.value, UserMeta: []byte{r.meta}, Version: uint64(sr.mark.Index), StreamId: 1}, buf)
		}
		if err = errors.Join(err, w.Write(buf), buf.Release(), s.cfg.hooks.at("rows written")); err != nil {
			return err
		}
	}
}
