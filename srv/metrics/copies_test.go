package metrics

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"os"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/unattendedtest"
	"missingos/srv/metrics/history"
	"missingos/srv/segment"
	"missingos/srv/tree"
)

// TestMain seals and reads a block outside any bubble. Package history makes its zstd encoder and decoder on first use,
// and the channels that one bubble has made cannot be used by another.
func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "dc-metrics-")
	if err != nil {
		log.Fatal(err)
	}
	env := &tree.Env{Log: slog.New(slog.DiscardHandler), Disk: func() tree.Disk { return tree.Disk{Free: 1 << 40} }}
	store := history.Open(historyConfig(Config{Settings: Settings{}.withDefaults(), Env: env}, dir))
	for _, at := range []time.Time{time.Now().Add(-DefaultBlockSpan), time.Now()} {
		store.Append(at.UnixMilli(), []history.Sample{{Labels: labels.FromStrings("__name__", "up")}})
	}
	_, err = store.Select(context.Background(), history.Selection{Max: time.Now().UnixMilli()}, history.NewSet(dc.MiB))
	if err := errors.Join(err, store.Close(), os.RemoveAll(dir)); err != nil {
		log.Fatal(err)
	}
	m.Run()
}

// workersFiles refuses the copies that a full member refuses to a worker, and discards the others.
type workersFiles struct {
	segment.Files
	joined time.Time
	copies atomic.Int32
}

func (*workersFiles) List(context.Context, string) ([]file.Entry, error) { return nil, nil }

func (w *workersFiles) WriteAt(_ context.Context, name string, _ []byte, _ int64) error {
	if f, _ := segment.ParseCopyName(path.Base(name)); f.End.Unix() < w.joined.Unix() {
		return dc.Denied
	}
	w.copies.Add(1)
	return nil
}

func TestAWorkerDoesNotTryToCopyASampleFromBeforeItsJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(DefaultInterval / 2)
		files := &workersFiles{joined: time.Now()}
		s, _ := newService(t, Settings{BlockSpan: DefaultInterval}, tracked, func(cfg *Config) {
			nodes := []*dcpb.MetaMapNode{{Id: 1, JoinedMs: files.joined.UnixMilli()}}
			cfg.Files, cfg.Env.Worker = files, true
			cfg.Env.Map = func() *dcpb.MetaMap { return &dcpb.MetaMap{Nodes: nodes} }
		})
		run(t, s)
		pass(2 * time.Minute)
		unattendedtest.WantNone(t, s.env.Log)
		if files.copies.Load() == 0 {
			t.Error("no later block was copied")
		}
	})
}
