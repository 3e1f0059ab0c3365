package cluster

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/metrics/history"
	"missingos/storage"
	"missingos/storage/command"
)

// bubbleEpoch is the time at which every testing/synctest bubble starts.
var bubbleEpoch = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// inBubble tells whether the caller runs in virtual time.
func inBubble() bool { return time.Now().Before(bubbleEpoch.AddDate(10, 0, 0)) }

var virtualTimeAllowed bool

// AllowVirtualTime lets [Start] be called in a testing/synctest bubble. Call it from TestMain.
func AllowVirtualTime() {
	kernel := client.BootTime
	client.BootTime = func() time.Duration {
		if inBubble() {
			return time.Hour + time.Since(bubbleEpoch)
		}
		return kernel()
	}
	// These packages make their zstd encoders and decoders on first use, and channels that are made in one bubble
	// cannot be used outside it.
	dir, err := os.MkdirTemp("", "dc-codecs-")
	if err == nil {
		err = errors.Join(
			sendSnapshot(filepath.Join(dir, "shard")), sealMetrics(filepath.Join(dir, "metrics")), os.RemoveAll(dir))
	}
	if err != nil {
		panic(err)
	}
	virtualTimeAllowed = true
}

type oneRow struct{}

func (oneRow) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	tx.Set([]byte("row"), body)
	return nil, nil
}

func sendSnapshot(dir string) error {
	shard, err := storage.Open(dir, oneRow{}, storage.Config{})
	if err != nil {
		return err
	}
	defer shard.Close()
	row := command.Encode(dc.RequestID{}, bytes.Repeat([]byte("x"), 1000))
	shard.Apply([]storage.Entry{{Index: 1, Term: 1, Commands: [][]byte{row}}})
	return shard.Restore(context.Background(), 1, func(ctx context.Context, p storage.Pull) (io.ReadCloser, error) {
		held, err := shard.Hold(0, 1)
		if err != nil {
			return nil, err
		}
		defer held.Release()
		var stream bytes.Buffer
		return io.NopCloser(&stream), held.WriteSnapshot(ctx, p, &stream)
	})
}

func sealMetrics(dir string) error {
	store := history.Open(history.Config{
		Dir: dir, Interval: time.Second, BlockSpan: time.Second, Retention: time.Hour, MaxBytes: dc.MiB,
		MaxSeries: 100, MaxJobSeries: 100, DiskFull: func() bool { return false }, Log: slog.New(slog.DiscardHandler),
	})
	defer store.Close()
	for second := range int64(4) {
		store.Append(1000*second, []history.Sample{{Labels: labels.FromStrings("__name__", "up")}})
	}
	if len(store.Blocks()) == 0 {
		return errors.New("no block of metrics was sealed")
	}
	_, err := store.Select(context.Background(), history.Selection{Max: math.MaxInt64}, history.NewSet(dc.MiB))
	return err
}
