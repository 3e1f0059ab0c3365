package pagecache

import (
	"testing"
	"time"
)

func TestStoresArePostponedOnlyWhileNobodyElseUsesTheFile(t *testing.T) {
	f, conns := openAll(mapper)
	c, now := conns[0], time.Unix(1, 0)
	if c.Postpone(now, 0) || f.BeginHandOver() || !c.Postpone(now, 7) || c.Postpone(now, 8) {
		t.Fatal("stores should wait under one grant")
	}
	if !f.BeginHandOver() || c.Postpone(now, 7) {
		t.Error("stores should not wait during a hand-over")
	}
	f.EndHandOver(false)
	if f.Postponed() != 7 {
		t.Error("a hand-over that has failed has forgotten the stores")
	}
	f.BeginHandOver()
	f.EndHandOver(true)
	f.Contended(now)
	if f.Postponed() != 0 || c.MayPostpone(now) || !c.MayPostpone(now.Add(postponePause)) {
		t.Error("another node's use should end that for a while")
	}
	f.Open(1, Handle{Reads: true}, nil)
	if c.Postpone(now.Add(postponePause), 7) {
		t.Error("stores wait although another connection could read the file")
	}
}

func TestPostponedStoresAreOverrunOnlyByAChangeAfterTheirClaimWasLost(t *testing.T) {
	f, conns := openAll(mapper)
	c := conns[0]
	c.Postpone(time.Time{}, 7)
	if c.Overrun(8) {
		t.Error("they are overrun although the file is the same")
	}
	f.Saw(2) // the node's own clone, which the kernel has applied
	c.Postpone(time.Time{}, 7)
	if c.Overrun(8) {
		t.Error("they are overrun by a change that came before them")
	}
	f.Saw(3)
	if c.Overrun(7) || !c.Overrun(0) || !c.Overrun(8) {
		t.Error("they should be overrun only without their grant")
	}
}
