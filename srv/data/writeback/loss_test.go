package writeback_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A slowWriter is a file.Writer that takes its time over a loss.
type slowWriter struct {
	told  chan struct{}
	ready atomic.Bool
}

func (*slowWriter) Publish(context.Context) error           { return nil }
func (*slowWriter) Claim(context.Context, []file.Ino) error { return nil }

func (w *slowWriter) Lost([]file.Ino) {
	close(w.told)
	time.Sleep(500 * time.Millisecond)
	w.ready.Store(true)
}

// The mount makes the handles stale that exist when it hears of a loss. None may be opened after the loss was shown.
func TestCallsWaitUntilTheWriterKnowsOfALoss(t *testing.T) {
	var refusal atomic.Pointer[dc.Kind]
	x := newTree(t, datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
		_, isBatch := q.(*dcpb.DataWriteBackRequest)
		if kind := refusal.Load(); isBatch && kind != nil {
			return dc.Errorf(*kind, "", "", "refused by the test")
		}
		return deliver(ctx)
	}))
	w := &slowWriter{told: make(chan struct{})}
	x.files.SetWriter(w)
	refusal.Store(new(dc.Unavailable))
	x.hold(x.top)
	refusal.Store(new(dc.Stale))
	select {
	case <-w.told:
	case <-time.After(time.Minute):
		t.Fatal("the writer heard of no loss")
	}
	refusal.Store(nil)
	var calls sync.WaitGroup
	calls.Go(func() {
		if err := x.files.Sync(x.ctx, x.top); err == nil || !w.ready.Load() {
			t.Errorf("Sync gave %v; the writer knew of the loss: %t", err, w.ready.Load())
		}
	})
	calls.Go(func() {
		if _, err := x.files.Stat(x.ctx, x.top, 0); err != nil || !w.ready.Load() {
			t.Errorf("Stat gave %v; the writer knew of the loss: %t", err, w.ready.Load())
		}
	})
	calls.Wait()
}
