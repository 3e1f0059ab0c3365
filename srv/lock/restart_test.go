package lock_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dcpb"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// stop is a planned stop of a daemon whose open files keep some leases. settle ends the successor's resuming.
func (n node) stop(t *testing.T, kept ...*client.LockLease) (*handover.State, []client.SavedLockLease, func()) {
	t.Helper()
	must(t, n.PrepareRestart(t.Context()))
	var saved []client.SavedLockLease
	for _, x := range kept {
		saved = append(saved, x.Save())
	}
	left, settle := handover.New()
	must(t, n.Suspend(t.Context(), left))
	return left, saved, settle
}

func (c *cluster) successor(id dc.NodeID, left *handover.State) node {
	n := c.node(id)
	n.Resume(left)
	return n
}

func (c *cluster) changeLeader() {
	c.rep.Resign()
	synctest.Wait()
	c.rep.Lead()
	synctest.Wait()
}

func wantWaiting(t *testing.T, waiter <-chan got) {
	t.Helper()
	synctest.Wait()
	select {
	case g := <-waiter:
		t.Fatalf("the wait has ended: %+v", g)
	default:
	}
}

func TestASessionOutlivesRestartsUnderAnyLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a := c.node(1)
		x := a.take(t, "l", true, false)
		fence, session := x.Fence(), a.Standing().Session
		waiter := c.node(2).waiting(t, t.Context(), "l")
		// The next restart comes before, while and after the session returns to its ordinary time.
		for _, runs := range []time.Duration{0, dc.LockSessionMargin / 2, dc.LockSessionMargin, time.Minute} {
			left, saved, settle := a.stop(t, x)
			c.changeLeader()
			time.Sleep(dc.JobRestartLease)
			a = c.successor(1, left)
			x = a.Claim(saved[0])
			settle()
			time.Sleep(runs)
			wantWaiting(t, waiter)
			must(t, x.Err())
		}
		must(t, a.take(t, "other", true, false).Release(t.Context()))
		if now := a.Standing(); x.Fence() != fence || now.Session != session || now.Left > dc.SessionTTL {
			t.Fatalf("got token %d and %+v, want %d in session %d", x.Fence(), now, fence, session)
		}
		a.wire.cut.Store(true)
		cut := time.Now()
		if g := <-waiter; g.err != nil || g.at.Sub(cut) > dc.SessionTTL+2*dc.LockDelay || x.Err() == nil {
			t.Fatalf("got %v after %v; the holder has %v", g.err, g.at.Sub(cut), x.Err())
		}
	})
}

func TestWhatNobodyClaimsIsReleased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a, b := c.node(1), c.node(2)
		kept, orphan := a.take(t, "kept", false, false), a.take(t, "orphan", true, false)
		must(t, a.PrepareRestart(t.Context()))
		a.wire.delayed(func(string) { a.wire.cut.Store(true) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := a.Acquire(ctx, "unknown", true, false)
		wantKind(t, err, dc.Unavailable)
		left, saved, settle := a.stop(t, kept, orphan)

		a = c.successor(1, left)
		kept = a.Claim(saved[0])
		waiters := []<-chan got{b.waiting(t, t.Context(), "orphan"), b.waiting(t, t.Context(), "unknown")}
		for _, w := range waiters {
			wantWaiting(t, w)
		}
		settle()
		for _, w := range waiters {
			must(t, (<-w).err)
		}
		wantKind(t, a.Claim(saved[1]).Err(), dc.Stale)
		_, err = b.Acquire(t.Context(), "kept", true, false)
		wantKind(t, err, dc.Again)
		must(t, kept.Convert(t.Context(), true, false))

		_, err = dcpb.NewLockClient(a.wire).Acquire(t.Context(), &dcpb.LockAcquireRequest{
			Header: header(1, 1), Path: "late", Session: saved[1].Session, Owner: saved[1].Owner,
		})
		if err == nil {
			t.Fatal("a late request of the previous daemon got a lock that nobody will release")
		}
	})
}

func TestALockTakenWhileStoppingLastsAsLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a := c.node(1)
		must(t, a.PrepareRestart(t.Context()))
		a.take(t, "l", true, false)
		a.wire.cut.Store(true)
		waiter := c.node(2).waiting(t, t.Context(), "l")
		time.Sleep(dc.JobRestartLease)
		wantWaiting(t, waiter)
	})
}

func TestASuccessorThatComesTooLateHasNoLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a := c.node(1)
		left, saved, settle := a.stop(t, a.take(t, "l", true, false))
		waiter := c.node(2).waiting(t, t.Context(), "l")
		time.Sleep(dc.RestartHold - dc.LockSessionMargin)
		wantWaiting(t, waiter)
		a = c.successor(1, left)
		wantKind(t, a.Claim(saved[0]).Err(), dc.Stale)
		settle()
		must(t, (<-waiter).err)
		a.take(t, "other", true, false)
	})
}

func TestASuccessorThatFailsToStartLeavesTheSessionAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a := c.node(1)
		left, _, _ := a.stop(t, a.take(t, "l", true, false))
		waiter := c.node(2).waiting(t, t.Context(), "l")
		must(t, c.successor(1, left).Suspend(t.Context(), nil))
		time.Sleep(dc.JobRestartLease)
		wantWaiting(t, waiter)
	})
}

func TestAnIdleSessionEndsWithItsDaemon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a := c.node(1)
		must(t, a.take(t, "l", true, false).Release(t.Context()))
		began := time.Now()
		a.stop(t)
		sessions, err := c.node(2).Sessions(t.Context(), 0)
		if err != nil || len(sessions) > 0 || time.Since(began) > 0 {
			t.Fatalf("got %v, %v after %v", sessions, err, time.Since(began))
		}
	})
}

func TestHoldersHaveTimeToLearnOfACrashWithoutALockDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a := c.node(1)
		must(t, a.SetDelay(t.Context(), 0))
		a.take(t, "l", true, false)
		a.wire.cut.Store(true)
		waiter := c.node(2).waiting(t, t.Context(), "l")
		back := time.Now()
		c.node(1).take(t, "other", true, false)
		if g := <-waiter; g.err != nil || g.at.Sub(back) != dc.LockSessionMargin {
			t.Fatalf("got %v after %v", g.err, g.at.Sub(back))
		}
	})
}
