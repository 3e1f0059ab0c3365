package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

var smallShares = sizes{
	frameBytes: 2 * dc.KiB, minPackBytes: 4 * dc.KiB, maxPackBytes: 8 * dc.KiB, packs: 1 << 19,
	smallCheckpointBytes: dc.MiB, documentBytes: dc.MiB,
}

type storeFunc = func(context.Context, *cutpb.Share) (*cutpb.StoredShare, error)

// writerTo takes a second for a share. Its reads do not count in f.read.
func (f *fixture) writerTo(dest *memory, unreadable ...file.BlockID) storeFunc {
	return func(ctx context.Context, s *cutpb.Share) (*cutpb.StoredShare, error) {
		var blocks []*cutpb.Block
		for _, frame := range s.Frames {
			blocks = append(blocks, frame.Blocks...)
		}
		time.Sleep(time.Second)
		return StoreShare(ctx, dest, s, func() ([]byte, error) {
			id, err := file.ParseBlockID(blocks[0].Id)
			blocks = blocks[1:]
			if slices.Contains(unreadable, id) {
				return nil, nil
			}
			return f.blocks[id], err
		})
	}
}

// failAfter is good for some calls, of which the probe is the first.
func failAfter(calls int64, good, bad storeFunc) storeFunc {
	var made atomic.Int64
	return func(ctx context.Context, s *cutpb.Share) (*cutpb.StoredShare, error) {
		if made.Add(1) <= calls {
			return good(ctx, s)
		}
		return bad(ctx, s)
	}
}

func dies(context.Context, *cutpb.Share) (*cutpb.StoredShare, error) { return nil, errKilled }

func hangs(ctx context.Context, _ *cutpb.Share) (*cutpb.StoredShare, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (f *fixture) useWriters(stores ...storeFunc) {
	f.cfg.Writers, f.cfg.Progress = len(stores), new(Progress)
	f.cfg.FindWriters = func(context.Context) (writers []PackWriter, _ error) {
		for i, s := range stores {
			writers = append(writers, PackWriter{fmt.Sprint("n", i+1), s})
		}
		return writers, nil
	}
}

func (f *fixture) createInShares(ctx context.Context, source Source) (*Manifest, error) {
	w, err := OpenWriter(ctx, f.store, f.cfg)
	f.must(err)
	defer w.Close()
	w.sizes = smallShares
	return w.Create(ctx, f.describe(), source)
}

// checkShares makes a backup, and checks it after a prune.
func (f *fixture) checkShares() (took time.Duration) {
	f.Helper()
	began := time.Now()
	_, err := f.createInShares(f.Context(), f.cluster)
	f.must(err)
	_, err = f.prune(1)
	f.must(err)
	f.must(f.compare("", f.cluster))
	f.mustVerify()
	if p := f.cfg.Progress; p.Done.Load() != p.Total.Load() {
		f.Errorf("the progress ends at %d of %d", p.Done.Load(), p.Total.Load())
	}
	return time.Since(began)
}

// withShares runs a test in virtual time, with a repository and 512 KiB of new blocks.
func withShares(t *testing.T, encrypted bool, test func(f *fixture, good storeFunc)) {
	// The channels of the shared zstd coders must not belong to the bubble.
	_, _ = decoder().DecodeAll(encoder().EncodeAll([]byte("x"), nil), nil)
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, encrypted)
		f.create()
		f.addBlocks(512, dc.KiB)
		test(f, f.writerTo(f.store))
	})
}

func TestWritersStoreSharesInParallel(t *testing.T) {
	withShares(t, true, func(f *fixture, good storeFunc) {
		f.useWriters(slices.Repeat([]storeFunc{good}, 8)...)
		if took := f.checkShares(); took != 5*time.Second || f.read.Load() != 0 {
			f.Errorf("the probe and 64 shares took %v, and this process read %d bytes", took, f.read.Load())
		}
		for id := range f.blocks { // some packs are reused, and others become sparse
			if id.Seq < 200 && id.Seq%4 != 0 {
				delete(f.blocks, id)
			}
		}
		f.addBlocks(101, 700)
		f.useWriters(good, good)
		f.checkShares()
	})
}

func TestTheSharesOfAFailedWriterGoToOthers(t *testing.T) {
	for name, bad := range map[string]func(f *fixture, good storeFunc) storeFunc{
		"dies":           func(_ *fixture, good storeFunc) storeFunc { return failAfter(4, good, dies) },
		"hangs":          func(_ *fixture, good storeFunc) storeFunc { return failAfter(4, good, hangs) },
		"hangs at first": func(*fixture, storeFunc) storeFunc { return hangs },
		"sees nothing":   func(f *fixture, _ storeFunc) storeFunc { return f.writerTo(newMemory()) },
		"sees a copy":    func(f *fixture, _ storeFunc) storeFunc { return f.writerTo(f.store.clone()) },
		"sees other backups": func(f *fixture, _ storeFunc) storeFunc {
			other := newFixture(f.T, false)
			other.create()
			other.store.onPut = func(name string) { f.Errorf("%s was written to another repository", name) }
			return f.writerTo(other.store)
		},
		"answers too little": func(_ *fixture, good storeFunc) storeFunc {
			return func(ctx context.Context, s *cutpb.Share) (*cutpb.StoredShare, error) {
				s.Frames = s.Frames[:len(s.Frames)/2]
				return good(ctx, s)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withShares(t, false, func(f *fixture, good storeFunc) {
				f.useWriters(good, bad(f, good), good)
				if took := f.checkShares(); len(f.warnings) != 1 || f.read.Load() != 0 || took > 6*time.Minute {
					f.Errorf("took %v, read %d bytes itself, and warned %q", took, f.read.Load(), f.warnings)
				}
			})
		})
	}
}

func TestABackupOutlivesAllItsWriters(t *testing.T) {
	withShares(t, false, func(f *fixture, good storeFunc) {
		f.useWriters(failAfter(5, good, dies), failAfter(5, good, hangs))
		f.checkShares()
		if got, want := f.read.Load(), int64(512-8*8)*dc.KiB; got != want {
			f.Errorf("this process read %d bytes, want %d", got, want)
		}
	})
}

func TestASlowBackupKeepsItsRateAndTriesAFailedWriterAgain(t *testing.T) {
	withShares(t, false, func(f *fixture, good storeFunc) {
		f.useWriters(good, failAfter(1, good, dies))
		f.cfg.Rate = 512
		if took := f.checkShares(); took < 1024*time.Second || took > 1200*time.Second || len(f.warnings) != 2 {
			f.Errorf("took %v, and warned %q", took, f.warnings)
		}
	})
}

func TestASmallBackupAsksForNoWriters(t *testing.T) {
	withShares(t, false, func(f *fixture, _ storeFunc) {
		f.useWriters(hangs, hangs)
		f.cfg.Writers = 0
		if took := f.checkShares(); took != 0 || len(f.warnings) != 0 {
			f.Errorf("took %v, and warned %q", took, f.warnings)
		}
	})
}

func TestALargeBackupGetsWritersUnlessItIsSlow(t *testing.T) {
	withShares(t, false, func(f *fixture, good storeFunc) {
		f.useWriters(append(slices.Repeat([]storeFunc{good}, 40), dies)...)
		f.cfg.Writers = 0
		w, err := OpenWriter(f.Context(), f.store, f.cfg)
		f.must(err)
		defer w.Close()
		c, plan := &creation{Writer: w}, blockPlan{newBytes: 170e12, allBytes: 170e12}
		d := c.newDispatcher(f.Context(), plan)
		if len(d.writers) != 32 || d.shareBytes != 256*dc.MiB || len(f.warnings) != 0 {
			f.Errorf("%d writers, shares of %d bytes, warnings %q", len(d.writers), d.shareBytes, f.warnings)
		}
		w.cfg.Rate = 50 * dc.MiB
		if c.newDispatcher(f.Context(), plan) != nil {
			f.Error("a backup at 50M has writers")
		}
	})
}

func TestAnInterruptedBackupKeepsItsWritersShares(t *testing.T) {
	withShares(t, false, func(f *fixture, good storeFunc) {
		f.useWriters(good, good)
		ctx, cancel := context.WithTimeout(f.Context(), 14500*time.Millisecond)
		defer cancel()
		if _, err := f.createInShares(ctx, f.cluster); !errors.Is(err, ctx.Err()) || len(f.warnings) != 0 {
			f.Fatalf("got %v, and the warnings %q", err, f.warnings)
		}
		f.useWriters(good, good)
		f.checkShares()
		if left := f.cfg.Progress.Total.Load(); left == 0 || left > 360*dc.KiB {
			f.Errorf("the second run stored %d bytes", left)
		}
	})
}

func TestOnlyTheCoordinatorDecidesThatABlockIsMissing(t *testing.T) {
	withShares(t, false, func(f *fixture, _ storeFunc) {
		id := file.BlockID{Node: 1, Boot: 1, Seq: 9}
		f.useWriters(f.writerTo(f.store, id), f.writerTo(f.store, id))
		m, err := f.createInShares(f.Context(), withoutBlock{f.cluster, id})
		f.must(err)
		if m.MissingBlocks != 1 || f.read.Load() != dc.KiB {
			f.Errorf("%d blocks are missing, and %d bytes of its frame were read again", m.MissingBlocks, f.read.Load())
		}
		delete(f.blocks, id)
		f.must(f.compare("", f.cluster))
		f.mustVerify()
	})
}
