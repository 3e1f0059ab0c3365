package admit

import "testing"

func TestOneUserCannotTakeAllMemory(t *testing.T) {
	p := NewPool(100)
	first, second, third := p.ShareOf(1), p.ShareOf(2), p.ShareOf(3)
	if !first.TryAcquire(50) || p.ShareOf(1).TryAcquire(1) || !second.TryAcquire(50) || third.TryAcquire(1) {
		t.Fatal("want half for each of two users, and no more")
	}
	if first.Release(50); !third.TryAcquire(50) {
		t.Error("a refusal has kept some of the user's share")
	}
}
