package kv

import (
	"hash/maphash"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// A leaseID names something that an answer depends on. Ids are hashes that only the leader computes. A collision costs
// a needless revocation.
type leaseID = file.Ino

const (
	// groupLease is needed by every answer, and revoked by commands that changedLeases does not know.
	groupLease leaseID = 2
	// expiryLease is needed by what KVExpire can change, since that command names no keys.
	expiryLease leaseID = 4

	// maxLeaseDepth is how many components the key of a leased row or directory can have.
	maxLeaseDepth = 16
)

var leaseSeed = maphash.MakeSeed()

// keyLease stands for the row or directory at a key.
func keyLease(table uint64, key []byte) leaseID {
	return leaseID(maphash.Comparable(leaseSeed, [2]uint64{table, maphash.Bytes(leaseSeed, key)}) | 3)
}

// treeLease stands for everything below a directory. The empty key is the table.
func treeLease(table uint64, dir []byte) leaseID { return keyLease(table, dir) &^ 2 }

// parents returns the directories above a key from the top, at most maxLeaseDepth.
func parents(key []byte) (dirs [][]byte) {
	for i := 0; i < len(key) && len(dirs) < maxLeaseDepth; i++ {
		if key[i] == '/' {
			dirs = append(dirs, key[:i])
		}
	}
	return dirs
}

// neededLeases returns the leases that keep an answer about an existing row or directory current; nil if none can.
func neededLeases(table uint64, key []byte, row *dcpb.KVRowInfo) []leaseID {
	dirs := parents(key)
	if row == nil || len(dirs) == maxLeaseDepth {
		return nil
	}
	ids := []leaseID{groupLease, treeLease(table, nil), keyLease(table, key)}
	for _, dir := range dirs {
		ids = append(ids, treeLease(table, dir))
	}
	if row.ExpiresMs != 0 || row.Dir && row.Created == 0 { // such a directory gets a record when its last row goes
		ids = append(ids, expiryLease)
	}
	return ids
}

// changedLeases returns the leases that must be revoked before a command is proposed. Absent rows are never leased.
func changedLeases(op proto.Message) (ids []leaseID) {
	switch c := op.(type) {
	case *command.KVPut:
		return []leaseID{keyLease(c.Table, c.Key)}
	case *command.KVPuts:
		for _, p := range c.Puts {
			ids = append(ids, keyLease(c.Table, p.Key))
		}
	case *command.KVTxn:
		return appendTxn(nil, c.Table, c)
	case *command.KVTxns:
		for _, txn := range c.Txns {
			ids = appendTxn(ids, c.Table, txn)
		}
	case *command.KVRemove:
		return appendRemoval(nil, c.Table, c.Key)
	case *command.KVSetAttr:
		return []leaseID{keyLease(c.Table, c.Key), treeLease(c.Table, c.Key)}
	case *command.KVRename:
		return appendRemoval([]leaseID{keyLease(c.Table, c.To), treeLease(c.Table, c.From)}, c.Table, c.From)
	case *command.KVLend: // nothing that KVSettle changes can be read until then
		return changedLeases(c.Rename)
	case *command.KVLand:
		return changedLeases(c.Intent.Rename)
	case *command.KVExpire:
		return []leaseID{expiryLease}
	case *command.KVLoad: // to go through its keys would slow every bulk load
		return []leaseID{treeLease(c.Table, nil)}
	case *command.KVDrop:
		return []leaseID{treeLease(c.Table, nil)}
	case *command.KVTell:
		return []leaseID{treeLease(c.Table, nil)}
	case *command.KVMoveStep: // RELEASE needs it; at FREEZE, a wait for a holder does not stop the range's writes
		if c.Step == command.KVMoveStep_FREEZE || c.Step == command.KVMoveStep_RELEASE {
			return []leaseID{treeLease(c.Move.Table, nil)}
		}
	case *command.KVMkdir, *command.KVSettle, *command.KVSweep, *command.KVPurge, *command.KVSetTable, *command.KVSplit,
		*command.KVMerge, *command.KVAdvance, *command.KVJoin, *command.KVTold, *command.KVHolders:
	default:
		return []leaseID{groupLease}
	}
	return ids
}

func appendTxn(ids []leaseID, table uint64, c *command.KVTxn) []leaseID {
	for _, a := range slices.Concat(c.Then, c.Otherwise) {
		switch a.Act.(type) {
		case *command.KVAction_Get:
		case *command.KVAction_Delete:
			ids = appendRemoval(ids, table, a.Key)
		default:
			ids = append(ids, keyLease(table, a.Key))
		}
	}
	return ids
}

// appendRemoval adds a key and its directory, which gets a record of its own when its last row goes.
func appendRemoval(ids []leaseID, table uint64, key []byte) []leaseID {
	if dirs := parents(key); len(dirs) > 0 {
		ids = append(ids, keyLease(table, dirs[len(dirs)-1]))
	}
	return append(ids, keyLease(table, key))
}
