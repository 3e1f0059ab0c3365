package lock_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	machine "missingos/storage/machine/lock"
)

// crowd runs callers at once on a node whose calls take a millisecond; at is called as the answer to a batch is on its way.
func (n node) crowd(callers int, at func(), call func(i int)) (batches int64) {
	var count atomic.Int64
	n.wire.delayed(func(method string) {
		if time.Sleep(time.Millisecond); method == dcpb.Lock_Batch_FullMethodName && count.Add(1) == 1 {
			at()
		}
	})
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() { call(i) })
	}
	wg.Wait()
	return count.Load()
}

func TestChangesThatTravelTogetherHappenOnce(t *testing.T) {
	for name, c := range map[string]struct {
		old bool // a node is, at first
		at  func(*cluster, node)
	}{
		"plainly":                {false, func(*cluster, node) {}},
		"beside an old node":     {true, func(*cluster, node) {}},
		"when an answer is lost": {false, func(_ *cluster, n node) { n.loseAnswer() }},
		"when the next leader takes a node for old": {false, func(c *cluster, n node) {
			n.loseAnswer()
			c.oldNode.Store(true)
			time.AfterFunc(2*time.Second, func() { c.oldNode.Store(false) })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl := newCluster(t)
				cl.oldNode.Store(c.old)
				n := cl.node(1)
				batches := n.crowd(40, func() { c.at(cl, n) }, func(i int) {
					path := map[int]string{7: "no/such", 8: "\xff"}[i]
					_, err := n.Put(t.Context(), path+"f", client.LockPut{Value: []byte("x"), Append: true})
					if (err != nil) != (path != "") || i == 7 && dc.KindOf(err) != dc.NotFound {
						t.Errorf("put %d: %v", i, err)
					}
				})
				if f, err := n.Read(t.Context(), "f"); err != nil || len(f.Value) != 38 || batches == 0 {
					t.Errorf("%d appends of 38 in %d batches, %v", len(f.Value), batches, err)
				}
			})
		})
	}
}

func TestLocksThatTravelTogetherExcludeAndNameTheirHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newCluster(t).node(1)
		var inside [4]atomic.Int64
		var fences sync.Map
		batches := n.crowd(40, func() {}, func(i int) {
			ctx, path := dc.WithPrincipal(context.Background(), dc.Principal{PID: uint32(100 + i)}), fmt.Sprint("l", i%4)
			x, err := n.Acquire(ctx, path, true, true)
			if err != nil {
				t.Error(err)
				return
			}
			_, twice := fences.LoadOrStore(x.Fence(), true)
			others := inside[i%4].Add(1) - 1
			_, refusal := n.Acquire(ctx, path, true, false)
			if want := fmt.Sprintf("process %d", 100+i); twice || others > 0 || !strings.Contains(fmt.Sprint(refusal), want) {
				t.Errorf("token %d (twice: %v) beside %d others; a rival hears %v, want %s", x.Fence(), twice, others, refusal, want)
			}
			inside[i%4].Add(-1)
			if err := x.Release(ctx); err != nil {
				t.Error(err)
			}
		})
		if batches == 0 {
			t.Error("nothing travelled together")
		}
	})
}

// A batch whose first attempt was lost could neither be applied nor given up until the upgrade has ended.
func TestLocksAreReleasedInTheMiddleOfAnUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.oldNode.Store(true)
		c.knownOld.Store(true)
		n := c.node(1)
		var held []*client.LockLease
		for i := range 5 {
			held = append(held, n.take(t, fmt.Sprint("l", i), true, false))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		n.crowd(len(held), n.loseAnswer, func(i int) {
			if err := held[i].Release(ctx); err != nil {
				t.Error(err)
			}
		})
	})
}

func (n node) loseAnswer() {
	n.wire.cut.Store(true)
	time.AfterFunc(time.Second, func() { n.wire.cut.Store(false) })
}

func TestHistoryKeepsItsFormWhileANodeIsOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		n := c.node(1)
		for _, old := range []bool{true, false} {
			c.oldNode.Store(old)
			for range 2 {
				if _, err := n.Put(t.Context(), "f", client.LockPut{}); err != nil {
					t.Fatal(err)
				}
			}
			_ = c.rep.Local(func(rd storage.Reader) error {
				if chain := machine.Stat(rd, "f").Chain; (chain == 0) != old {
					t.Errorf("with an old node: %v; %d puts are chained", old, chain)
				}
				return nil
			})
		}
	})
}
