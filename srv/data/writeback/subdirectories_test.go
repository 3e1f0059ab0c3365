package writeback_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestTheGateLiftsTheLimitOfSubdirectories(t *testing.T) {
	var open atomic.Bool
	x := newTree(t, datatest.Formats(dc.Formats{}.With(dc.Format014, func() error {
		if open.Load() {
			return nil
		}
		return dc.Unsupported
	})))
	x.hold(x.top)
	for i := range file.MaxLinks - 2 {
		x.make(x.top, fmt.Sprintf("%05d", i), file.Dir)
	}
	one := file.Make{Dir: x.top, Name: "one more", Mode: file.Dir | 0o755, Exclusive: true}
	if _, _, err := x.files.Make(x.ctx, one); !errors.Is(err, dc.TooManyLinks) {
		t.Fatalf("before the gate opens: got %v, want too many links", err)
	}
	open.Store(true)
	x.make(x.top, "through the cache", file.Dir)
	_, _, err := x.Client(3).Make(as(t, 3, 1000), one)
	x.check(err)
	a, err := x.Client(3).Stat(as(t, 3, 1000), x.top, 0)
	if err != nil || a.Nlink != file.MaxLinks+2 {
		t.Errorf("got %d links (%v), want %d", a.Nlink, err, file.MaxLinks+2)
	}
}
