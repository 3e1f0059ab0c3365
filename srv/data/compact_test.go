package data_test

import (
	"bytes"
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/internal/unattendedtest"
)

func TestSliversDoNotKeepLargeBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datatest.New(t, 3)
		a, want := create(t, c, "f"), noise(0, dc.MiB)
		write(t, c, 1, a.Ino, 0, want)
		want = bytes.Clone(want)
		for i := range 30 { // each leaves a page of the one before
			p := noise(uint64(i+1), dc.MiB-(i+1)*4096)
			write(t, c, 2, a.Ino, 0, p)
			copy(want, p)
		}
		wait(t, "dead bytes go", func() bool { return c.Store(3).Stats().Bytes < 3*dc.MiB })
		time.Sleep(time.Minute)
		if got, err := read(t, c, 3, a.Ino); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the file has changed: %v", err)
		}
	})
}

func TestABusyFileIsCompactedWhenItsWriterPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const writes, pageBytes = 200, 4096
		c := datatest.New(t, 3)
		a, want := create(t, c, "f"), noise(0, dc.MaxBlockBytes)
		write(t, c, 1, a.Ino, 0, bytes.Clone(want))
		for i := range writes {
			off, p := 2*i*pageBytes, noise(uint64(i+1), pageBytes)
			write(t, c, 2, a.Ino, int64(off), p)
			copy(want[off:], p)
			time.Sleep(100 * time.Millisecond)
		}
		for _, extents := range []int{2 * writes, 1} {
			if got, err := c.Client(3).Content(as(t, 3), a.Ino, 0); err != nil || len(got.Extents) != extents {
				t.Fatalf("%d extents, want %d: %v", len(got.Extents), extents, err)
			}
			time.Sleep(15 * time.Second)
		}
		if got, err := read(t, c, 3, a.Ino); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the file has changed: %v", err)
		}
	})
}

func TestACopyThatIsNotOnTwoDisksReplacesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var refused atomic.Int32
		c := datatest.New(t, 3, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
			put, _ := request.(*dcpb.BlockPutRequest)
			if _, ok := request.(*dcpb.BlockSyncRequest); ok || put.GetSync() {
				refused.Add(1)
				return dc.Errorf(dc.Unavailable, "", "", "the disk does not answer")
			}
			return deliver(ctx)
		}))
		a := create(t, c, "f")
		const extents = 200
		for i := range int64(extents) {
			write(t, c, 2, a.Ino, i, []byte{1})
		}
		time.Sleep(time.Minute)
		content, err := c.Client(3).Content(as(t, 3), a.Ino, 0)
		if err != nil || len(content.Extents) != extents || refused.Load() == 0 || c.Store(1).Stats().Blocks != extents {
			t.Errorf("%d extents in %d blocks after %d refusals, %v", len(content.Extents), c.Store(1).Stats().Blocks, refused.Load(), err)
		}
		if near, err := c.Client(3).Near(as(t, 3), a.Ino, 100); err != nil || near.To >= extents || near.To <= 100 || !near.Few {
			t.Errorf("near 100 of %d, up to %d, of which a page has %d: %v", extents, near.To, file.MaxExtentsPage, err)
		}
	})
}

func TestAFileThatCannotBeCompactedIsReportedWhileOthersCan(t *testing.T) {
	t.Run("plain", func(t *testing.T) { failToCompact(t) })
	t.Run("with backups", func(t *testing.T) { failToCompact(t, datatest.BackedUp()) })
}

func failToCompact(t *testing.T, options ...datatest.Option) {
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Uint64
		refuseCopies := func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if put, ok := request.(*dcpb.BlockPutRequest); ok && put.Ino == broken.Load() && put.Size > 1 {
				return dc.Errorf(dc.Unavailable, "", "", "the disk does not answer")
			}
			return deliver(ctx)
		}
		log := unattended.Track(slog.New(slog.DiscardHandler))
		c := datatest.New(t, 3, append(options, datatest.Through(refuseCopies), datatest.Log(log))...)
		const pieces = 150
		fragment := func(ino file.Ino) {
			for i := range int64(pieces) {
				write(t, c, 2, ino, i, []byte{1})
			}
			time.Sleep(2 * time.Minute)
		}
		wantCompacted := func(ino file.Ino) {
			t.Helper()
			if got, err := c.Client(3).Content(as(t, 3), ino, 0); err != nil || len(got.Extents) > pieces/2 {
				t.Errorf("%d extents are left: %v", len(got.Extents), err)
			}
		}
		bad := create(t, c, "bad").Ino
		broken.Store(uint64(bad))
		fragment(bad)
		for _, name := range []string{"a", "b", "c"} {
			good := create(t, c, name).Ino
			fragment(good)
			wantCompacted(good)
		}
		unattendedtest.WantAlert(t, log, unattended.Files, "compact files")
		broken.Store(0)
		time.Sleep(2 * time.Minute)
		unattendedtest.WantNone(t, log)
		wantCompacted(bad)
	})
}
