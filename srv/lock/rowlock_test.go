package lock_test

import (
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
)

func TestLocksOfRowsWaitForTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.oldNode.Store(true)
		if _, err := c.node(1).Acquire(t.Context(), dc.RowLock(1, "row", true), true, false); err == nil {
			t.Error("a lock was proposed that a replica of 0.11 would refuse")
		}
	})
}

func TestTheOnlyHolderOfARowUpgradesBeforeThoseWhoWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, name := newCluster(t), dc.RowLock(1, "row", false)
		holder := c.node(1).take(t, name, false, false)
		next := c.node(2)
		granted := make(chan error, 1)
		go func() {
			_, err := next.Acquire(t.Context(), name, true, true)
			granted <- err
		}()
		synctest.Wait()
		if err := holder.Convert(t.Context(), true, false); err != nil || len(granted) > 0 {
			t.Errorf("upgrade: %v, with %d others let in", err, len(granted))
		}
		if holds, _, err := next.Holds(t.Context(), false, nil); err != nil || len(holds) > 0 {
			t.Errorf("the locks of /dc/lock are %v, %v; want none", holds, err)
		}
		if err := holder.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := <-granted; err != nil {
			t.Errorf("the waiter: %v", err)
		}
	})
}
