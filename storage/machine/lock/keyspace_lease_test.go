package lock

import (
	"testing"

	"missingos/srv/dc"
	"missingos/storage/command"
)

func TestAnExpiryIsVoidForAnotherEpochOrAnotherLeaseOfTheSameID(t *testing.T) {
	m := newMemory()
	old := m.must(t, &command.LockTakeOver{}).Epoch
	first := m.must(t, &command.KeyLeaseGrant{Id: 7}).Lease
	epoch := m.must(t, &command.LockTakeOver{}).Epoch
	m.fails(t, dc.Conflict, &command.KeyLeaseRevoke{Id: 7, Serial: first.Serial, Epoch: old})
	m.must(t, &command.KeyLeaseRevoke{Id: 7})
	second := m.must(t, &command.KeyLeaseGrant{Id: 7}).Lease
	m.fails(t, dc.KeyLeaseNotFound, &command.KeyLeaseRevoke{Id: 7, Serial: first.Serial, Epoch: epoch})
	m.must(t, &command.KeyLeaseRevoke{Id: 7, Serial: second.Serial, Epoch: epoch})
	if n := Totals(m).Leases; n != 0 || Lease(m, 7) != nil {
		t.Errorf("%d leases are left", n)
	}
}

func TestAGrantBoundsTheTimeAndChoosesAFreeID(t *testing.T) {
	m := newMemory()
	m.fails(t, dc.TooLarge, &command.KeyLeaseGrant{TtlSeconds: dc.MaxKeyLeaseSeconds + 1})
	first := m.must(t, &command.KeyLeaseGrant{TtlSeconds: -1}).Lease
	if first.TtlSeconds != dc.MinKeyLeaseSeconds {
		t.Errorf("got %d s, want the least", first.TtlSeconds)
	}
	given := m.must(t, &command.KeyLeaseGrant{Id: first.Id + 2}).Lease
	if next := m.must(t, &command.KeyLeaseGrant{}).Lease; next.Id == given.Id || next.Id == first.Id {
		t.Errorf("the id %x was chosen although it is in use", next.Id)
	}
}

func TestLeaseIDsDoNotRepeatAfterARecovery(t *testing.T) {
	lost := newMemory().must(t, &command.KeyLeaseGrant{}).Lease
	m := newMemory()
	Recover(m, 1_000_000)
	if next := m.must(t, &command.KeyLeaseGrant{}).Lease; next.Id <= lost.Id {
		t.Errorf("got the id %x after %x", next.Id, lost.Id)
	}
}

func TestKeysDoNotCountAsUnchangedAcrossARecovery(t *testing.T) {
	m := newMemory()
	m.must(t, &command.KeyCalls{Dir: "etcd", Calls: []*command.KeyCall{{Prepare: true}}})
	unchanged := func(from uint64) bool { return KeysUnchanged(m, Totals(m), "etcd", []byte("a"), []byte("z"), from) }
	if !unchanged(100) {
		t.Error("an empty key space has changed")
	}
	if Recover(m, 1000); unchanged(100) || !unchanged(1001) {
		t.Error("only what follows the recovery is known to be unchanged")
	}
}
