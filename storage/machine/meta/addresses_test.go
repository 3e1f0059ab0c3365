package meta

import (
	"fmt"
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

func addressCommand(change *command.MetaChangeAddress) *command.MetaCommand {
	return &command.MetaCommand{Op: &command.MetaCommand_ChangeAddress{ChangeAddress: change}}
}

func addAddress(ip string) *command.MetaCommand {
	return addressCommand(&command.MetaChangeAddress{
		Ip: ip, Change: &command.MetaChangeAddress_Add{Add: &command.MetaAddress{Bits: 16}},
	})
}

func assignAddress(ip string, epoch, holder uint64) *command.MetaCommand {
	assign := &command.MetaAssignAddress{IfEpoch: epoch, Holder: holder}
	return addressCommand(&command.MetaChangeAddress{Ip: ip, Change: &command.MetaChangeAddress_Assign{Assign: assign}})
}

func TestAnAddressIsAssignedOnceInAnEpoch(t *testing.T) {
	s := fresh(t)
	epoch := s.must(addAddress("10.0.0.1")).Group.Addresses[0].Epoch
	s.must(assignAddress("10.0.0.1", epoch, 1))
	if a := s.must(assignAddress("10.0.0.1", epoch, 2)).Group.Addresses[0]; a.Holder != 1 || a.Epoch <= epoch {
		t.Errorf("got %v, want the first holder in a later epoch than %d", a, epoch)
	}
}

func TestAddressesAreLimited(t *testing.T) {
	s := fresh(t)
	for i := range maxAddresses {
		s.must(addAddress(fmt.Sprint("10.0.1.", i)))
	}
	s.fails(addAddress("10.0.2.1"), dc.NoSpace)
	s.must(addAddress("10.0.1.1"))
}

func TestARecoveryAssumesTheLongestLeaseOnAnUnknownNode(t *testing.T) {
	s := fresh(t)
	known := []*command.MetaAddress{{Ip: "10.0.0.1", Bits: 16, Holder: 2, Epoch: 900}}
	s.Edit(func(tx storage.Tx) {
		Recover(tx, Recovery{Groups: []*command.MetaGroup{{Id: uint64(dc.MetaGroup), Addresses: known}}})
	})
	own, _ := Group(s.Copy(), dc.MetaGroup)
	if a := own.Addresses[0]; a.Ip != "10.0.0.1" || a.Holder != 0 || a.LongLease == 0 || a.Withheld {
		t.Errorf("got %v", a)
	}
}

func TestAnAddressKeepsTheOwnerOfItsServiceUnlessAnotherIsNamed(t *testing.T) {
	s := fresh(t)
	add := func(service string, uid *uint32) *uint32 {
		return s.must(addressCommand(&command.MetaChangeAddress{
			Ip:     "10.0.0.1",
			Change: &command.MetaChangeAddress_Add{Add: &command.MetaAddress{Service: service, ServiceUid: uid}},
		})).Group.Addresses[0].ServiceUid
	}
	add("db", new(uint32(7)))
	if got := add("db", nil); got == nil || *got != 7 {
		t.Errorf("without the service, the owner has become %v", got)
	}
	s.Edit(func(tx storage.Tx) {
		own, _ := Group(tx, dc.MetaGroup)
		own.Addresses = withheldAddresses(tx)
		putGroup(tx, own)
	})
	if afterRestore, later := *add("db", new(uint32(8))), *add("db", new(uint32(8))); afterRestore != 7 || later != 8 {
		t.Errorf("the owner is %d after a restore, and then %d", afterRestore, later)
	}
	if got := add("other", nil); got != nil {
		t.Errorf("another service has the owner %d", *got)
	}
}
