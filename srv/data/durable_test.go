package data_test

import (
	"context"
	"sync/atomic"
	"testing"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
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
