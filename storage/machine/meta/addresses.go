package meta

import (
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// maxAddresses bounds the floating addresses, which are all in one record of every node's map.
const maxAddresses = 256

// changeAddress does nothing if the condition of a change does not hold. The leader sees that in the result.
func changeAddress(tx storage.Tx, op *command.MetaChangeAddress) (*command.MetaResult, error) {
	own, ok := Group(tx, dc.MetaGroup)
	if !ok {
		return nil, dc.Errorf(dc.Unavailable, "", "", "the cluster is still being created")
	}
	index := uint64(tx.Index())
	at := slices.IndexFunc(own.Addresses, func(a *command.MetaAddress) bool { return a.Ip == op.Ip })
	if at < 0 {
		switch {
		case op.GetAdd() == nil:
			return nil, dc.Errorf(dc.NotFound, "", "", "the cluster has no floating address %s", op.Ip)
		case len(own.Addresses) >= maxAddresses:
			return nil, dc.Errorf(dc.NoSpace, "", "", "a cluster has at most %d floating addresses", maxAddresses)
		}
		at = len(own.Addresses)
		own.Addresses = append(own.Addresses, &command.MetaAddress{Ip: op.Ip, Epoch: index})
	}
	a, unchanged := own.Addresses[at], &command.MetaResult{Group: own}
	switch change := op.Change.(type) {
	case *command.MetaChangeAddress_Add:
		// Neither a service that is absent, nor the end of a restore, is a reason to trust another owner.
		if a.Service != change.Add.Service || a.ServiceUid == nil || change.Add.ServiceUid != nil && !a.Withheld {
			a.ServiceUid = change.Add.ServiceUid
		}
		a.Bits, a.Service = change.Add.Bits, change.Add.Service
		a.Withheld, a.Removing = false, false
	case *command.MetaChangeAddress_Remove:
		a.Removing = true
	case *command.MetaChangeAddress_Assign:
		if a.Epoch != change.Assign.IfEpoch {
			return unchanged, nil
		}
		a.Holder, a.Epoch, a.LongLease = change.Assign.Holder, index, 0
		if a.ServiceUid == nil && a.Service != "" {
			a.ServiceUid = change.Assign.ServiceUid
		}
		if a.Removing {
			own.Addresses = slices.Delete(own.Addresses, at, at+1)
		}
	case *command.MetaChangeAddress_LengthenEpoch:
		if a.Epoch != change.LengthenEpoch {
			return unchanged, nil
		}
		a.LongLease = index
	case *command.MetaChangeAddress_EndLongLease:
		if a.LongLease != change.EndLongLease {
			return unchanged, nil
		}
		a.LongLease = 0
	}
	putGroup(tx, own)
	return &command.MetaResult{Group: own}, nil
}

// withheldAddresses gives the addresses of a backup as the new cluster has them.
func withheldAddresses(r storage.Reader) (all []*command.MetaAddress) {
	own, _ := Group(r, dc.MetaGroup)
	for _, a := range own.GetAddresses() {
		if !a.Removing {
			all = append(all, &command.MetaAddress{
				Ip: a.Ip, Bits: a.Bits, Service: a.Service, ServiceUid: a.ServiceUid, Withheld: true,
			})
		}
	}
	return all
}

// forgetHolders is for a recovery. A lost entry may have given an address to any node, for the longest lease.
func forgetHolders(tx storage.Tx, addresses []*command.MetaAddress) {
	for _, a := range addresses {
		a.Holder, a.Epoch, a.LongLease = 0, uint64(tx.Index()), uint64(tx.Index())
	}
}
