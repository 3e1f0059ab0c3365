package data_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

func TestASmallBlockIsSyncedByTheCallThatBringsItOrElseAfterIt(t *testing.T) {
	for _, tt := range []struct {
		name      string
		bytes     int
		put       func(*dcpb.BlockPutRequest) error // of one that asks for a sync
		afterward bool
	}{
		{"small", 100, func(*dcpb.BlockPutRequest) error { return nil }, false},
		{"large", 100 * dc.KiB, func(*dcpb.BlockPutRequest) error { return nil }, true},
		{"a node of an earlier version", 100, func(q *dcpb.BlockPutRequest) error { q.Sync = false; return nil }, true},
		{"a node that fails", 100, func(*dcpb.BlockPutRequest) error { return dc.Unavailable }, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var syncs atomic.Int64
			c := datatest.New(t, 3, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
				if _, ok := request.(*dcpb.BlockSyncRequest); ok {
					syncs.Add(1)
				}
				if q, ok := request.(*dcpb.BlockPutRequest); ok && q.Sync {
					if err := tt.put(q); err != nil {
						return err
					}
				}
				return deliver(ctx)
			}))
			l, err := c.Client(1).WriteDurable(as(t, 1), 7, make([]byte, tt.bytes))
			if err != nil || !l.Durable || (syncs.Load() > 0) != tt.afterward {
				t.Errorf("got %+v, %v after %d calls to sync", l, err, syncs.Load())
			}
		})
	}
}

// With two nodes, both must sync a block before it counts as durable: the writer's own node, and one that it calls.
func TestABlockIsOnDiskWhenItsSyncIsAcknowledged(t *testing.T) {
	for _, tt := range []struct {
		name  string
		bytes int
		later bool // synced by SyncBlocks, as at an fsync
	}{
		{"small, written durable", 100, false},
		{"large, written durable", 100 * dc.KiB, false},
		{"synced later", 100, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := datatest.New(t, 2)
			d, ctx := c.Client(1), as(t, 1)
			write := d.WriteDurable
			if tt.later {
				write = d.WriteBlock
			}
			l, err := write(ctx, 7, make([]byte, tt.bytes))
			if err == nil && tt.later {
				err = d.SyncBlocks(ctx, 7, []file.Location{l})
			}
			if err != nil {
				t.Fatal(err)
			}
			for _, n := range c.Nodes() {
				if hasUnsyncedBlocks(t, c, n) {
					t.Errorf("node %s had not synced the block when the sync was acknowledged", n)
				}
			}
		})
	}
}

// hasUnsyncedBlocks syncs a node's store while its descriptors point to /dev/null, on which fdatasync fails. That
// succeeds only if nothing was left to sync.
func hasUnsyncedBlocks(t *testing.T, c *datatest.Cluster, n dc.NodeID) bool {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, err := filepath.EvalSymlinks(c.Dir(n))
	must(err)
	null, err := os.Open(os.DevNull)
	must(err)
	defer null.Close()
	entries, err := os.ReadDir("/proc/self/fd")
	must(err)
	replaced := 0
	for _, e := range entries {
		if path, _ := os.Readlink("/proc/self/fd/" + e.Name()); filepath.Dir(path) != dir {
			continue
		}
		fd, err := strconv.Atoi(e.Name())
		must(err)
		saved, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		must(err)
		must(unix.Dup3(int(null.Fd()), fd, unix.O_CLOEXEC))
		defer func() { must(errors.Join(unix.Dup3(saved, fd, unix.O_CLOEXEC), unix.Close(saved))) }()
		replaced++
	}
	if replaced == 0 {
		t.Fatalf("no file in %s is open", dir)
	}
	return c.Store(n).Sync() != nil
}
