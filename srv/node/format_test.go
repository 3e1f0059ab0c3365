package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// markedStore is the mark of a block store, which outlives a run.
type markedStore struct {
	tree.Store
	refuses bool
}

func (s *markedStore) RefuseOlder(refuse bool) error { s.refuses = refuse; return nil }
func (s *markedStore) RefusesOlder() bool            { return s.refuses }

func startFormat(t *testing.T, dir string, store *markedStore) *format {
	t.Helper()
	f, err := openFormat(newDirectory(1, dir, &dcpb.MetaMap{}, slog.New(slog.DiscardHandler)), &dcpb.MetaMap{})
	if err != nil {
		t.Fatal(err)
	}
	f.start(store)
	return f
}

func TestAPreparedNodeFollowsTheOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type outcome struct {
			finalized bool
			err       error
		}
		store := &markedStore{refuses: true} // the last run ended while it was prepared
		f, outcomes := startFormat(t, t.TempDir(), store), make(chan outcome)
		go f.resolve(t.Context(), func(context.Context) (bool, error) { o := <-outcomes; return o.finalized, o.err })
		answer := func(what string, o outcome, refuses, open bool) {
			t.Helper()
			outcomes <- o
			time.Sleep(2 * resolveEvery)
			f.mu.Lock()
			defer f.mu.Unlock()
			if err := f.directory.allowsFormat012(); store.refuses != refuses || (err == nil) != open {
				t.Fatalf("%s: 0.11 is refused: %v, want %v; the gate says %v", what, store.refuses, refuses, err)
			}
		}
		prepare := func() {
			t.Helper()
			if err := f.prepare(); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		answer("no quorum", outcome{err: dc.Unavailable}, true, false)
		answer("refused", outcome{}, false, false)
		prepare()
		answer("a leader of 0.11", outcome{err: dc.Unsupported}, false, false)
		prepare()
		prepare()
		answer("the answer about an earlier attempt", outcome{}, true, false)
		answer("finalized", outcome{finalized: true}, true, true)
	})
}

func TestTheGateStaysOpenWhateverTheMapSays(t *testing.T) {
	dir, store := t.TempDir(), &markedStore{}
	d := startFormat(t, dir, store).directory
	if err := d.allowsFormat012(); !errors.Is(err, dc.Unsupported) || store.refuses {
		t.Fatalf("before finalizing the gate says %v, and 0.11 is refused: %v", err, store.refuses)
	}
	meta := &dcpb.MetaMapGroup{Id: uint64(dc.MetaGroup), Format: dc.FormatVersion.String()}
	d.apply(&dcpb.MetaWatchReply{Map: &dcpb.MetaMap{Version: 1, Groups: []*dcpb.MetaMapGroup{meta}}})
	d.apply(&dcpb.MetaWatchReply{Reset_: true, Map: &dcpb.MetaMap{Version: 2}})
	if err := d.allowsFormat012(); err != nil || !store.refuses {
		t.Fatalf("after finalizing the gate says %v, and 0.11 is refused: %v", err, store.refuses)
	}
	store = &markedStore{} // a new disk for blocks, and a map that was not saved
	if err := startFormat(t, dir, store).directory.allowsFormat012(); err != nil || !store.refuses {
		t.Fatalf("at the next start the gate says %v, and 0.11 is refused: %v", err, store.refuses)
	}
	if err := os.WriteFile(filepath.Join(dir, formatFile), []byte("0.13.0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openFormat(d, &dcpb.MetaMap{}); !errors.Is(err, dc.Unsupported) {
		t.Errorf("the directory of a later release: got %v, want a refusal", err)
	}
}
