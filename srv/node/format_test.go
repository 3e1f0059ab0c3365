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

// formatState is what a directory lets run, and which gates are open.
type formatState struct {
	file       string
	refuses011 bool
	openGates  int
}

var (
	at011 = formatState{}
	at012 = formatState{"0.12.0\n", true, 1}
	at013 = formatState{"0.13.0\n", true, 2}
	at014 = formatState{"0.14.0\n", true, 3}
	at015 = formatState{"0.15.0\n", true, 4}
	at016 = formatState{"0.16.0\n", true, 5}
)

func (f *format) state() formatState {
	f.mu.Lock()
	defer f.mu.Unlock()
	d := f.directory
	file, _ := os.ReadFile(filepath.Join(d.dir, formatFile))
	state := formatState{file: string(file), refuses011: f.store.RefusesOlder()}
	for format := dc.Format012; d.allowsFormat(format) == nil; format++ {
		state.openGates++
	}
	return state
}

func TestAPreparedNodeFollowsTheOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type outcome struct {
			format string
			err    error
		}
		dir, store, outcomes := t.TempDir(), &markedStore{refuses: true}, make(chan outcome) // 0.12 was prepared
		var f *format
		stop := func() {}
		restart := func() {
			stop()
			synctest.Wait()
			var ctx context.Context
			ctx, stop = context.WithCancel(t.Context())
			f = startFormat(t, dir, store)
			go f.resolve(ctx, func(ctx context.Context) (string, error) {
				select {
				case o := <-outcomes:
					return o.format, o.err
				case <-ctx.Done():
					return "", ctx.Err()
				}
			})
		}
		defer func() { stop() }()
		answer := func(what string, o outcome, want formatState) {
			t.Helper()
			outcomes <- o
			time.Sleep(2 * resolveEvery)
			if got := f.state(); got != want {
				t.Fatalf("%s: got %+v, want %+v", what, got, want)
			}
		}
		prepare := func(v dc.Version) {
			t.Helper()
			if err := f.prepare(v); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		restart()
		answer("no quorum", outcome{err: dc.Unavailable}, formatState{refuses011: true})
		answer("refused", outcome{}, at011)
		prepare(dc.Format013.Version())
		restart()
		answer("no quorum", outcome{err: dc.Unavailable},
			formatState{"0.13.0-prepared-from-0.11.0\n", true, 0})
		answer("a leader of 0.11", outcome{err: dc.Unsupported}, at011)
		prepare(format012)
		answer("a leader of 0.12 has finalized", outcome{format: "0.12.0"}, at012)

		prepared := formatState{"0.13.0-prepared-from-0.12.0\n", true, 1}
		prepare(dc.Format013.Version())
		restart()
		answer("no quorum", outcome{err: dc.Unavailable}, prepared)
		answer("refused", outcome{format: "0.12.0"}, at012)
		prepare(dc.Format013.Version())
		prepare(dc.Format013.Version())
		answer("the answer about an earlier attempt", outcome{format: "0.12.0"}, prepared)
		answer("finalized", outcome{format: "0.13.0"}, at013)

		prepare(dc.Format014.Version())
		restart()
		answer("no quorum", outcome{err: dc.Unavailable}, formatState{"0.14.0-prepared-from-0.13.0\n", true, 2})
		answer("finalized", outcome{format: "0.14.0"}, at014)

		prepare(dc.Format015.Version())
		restart()
		answer("no quorum", outcome{err: dc.Unavailable}, formatState{"0.15.0-prepared-from-0.14.0\n", true, 3})
		answer("finalized", outcome{format: "0.15.0"}, at015)

		prepare(dc.FormatVersion)
		restart()
		answer("no quorum", outcome{err: dc.Unavailable}, formatState{"0.16.0-prepared-from-0.15.0\n", true, 4})
		answer("finalized", outcome{format: "0.16.0"}, at016)
	})
}

func TestTheGatesStayOpenWhateverTheMapSays(t *testing.T) {
	dir := t.TempDir()
	f := startFormat(t, dir, &markedStore{})
	for i, step := range []struct {
		format string
		want   formatState
	}{
		{"", at011},
		{"0.12.0", at012},
		{"", at012},
		{"0.13.0", at013},
		{"0.12.0", at013},
		{"0.14.0", at014},
		{"0.15.0", at015},
		{"0.16.0", at016},
	} {
		groups := []*dcpb.MetaMapGroup{{Id: uint64(dc.MetaGroup), Format: step.format}}
		f.directory.apply(&dcpb.MetaWatchReply{Reset_: true, Map: &dcpb.MetaMap{Version: uint64(i + 1), Groups: groups}})
		if got := f.state(); got != step.want {
			t.Fatalf("map %d with the format %q: got %+v, want %+v", i, step.format, got, step.want)
		}
		// A new disk for blocks, and a map that was not saved.
		if got := startFormat(t, dir, &markedStore{}).state(); got != step.want {
			t.Fatalf("the start after map %d: got %+v, want %+v", i, got, step.want)
		}
	}
	for _, text := range []string{"0.17.0\n", "0.17.0-prepared-from-0.16.0\n"} {
		if err := os.WriteFile(filepath.Join(dir, formatFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := openFormat(f.directory, &dcpb.MetaMap{}); !errors.Is(err, dc.Unsupported) {
			t.Errorf("the directory of a later release, %q: got %v, want a refusal", text, err)
		}
	}
}
