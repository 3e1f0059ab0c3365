package kv

import (
	"hash/maphash"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A leaseID names something that an answer depends on. Ids are hashes that only the leader computes. A collision costs
// a needless revocation.
type leaseID = file.Ino

const (
	// groupLease is needed by every answer, and revoked by commands that footprintOf does not know.
	groupLease leaseID = 2
	// expiryLease is needed by what KVExpire can change, since that command names no keys.
	expiryLease leaseID = 4

	// maxLeaseDepth is how many components the key of a leased row or directory can have. Reads of a deeper one ask
	// the leader.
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

// leases returns those that must be revoked before the command is proposed. Absent rows are never leased.
func (f *footprint) leases() (ids []leaseID) {
	for _, k := range f.changed {
		switch {
		case k.Expires:
			ids = append(ids, expiryLease)
		case k.Name != "":
			ids = append(ids, keyLease(k.Table, []byte(k.Name)))
		case k.Table != 0:
			ids = append(ids, treeLease(k.Table, nil))
		default:
			ids = append(ids, groupLease)
		}
	}
	if f.tree.Name != "" {
		ids = append(ids, treeLease(f.tree.Table, []byte(f.tree.Name)))
	}
	for _, key := range f.removed { // a directory gets a record of its own when its last row goes
		if dirs := parents([]byte(key.Name)); len(dirs) > 0 {
			ids = append(ids, keyLease(key.Table, dirs[len(dirs)-1]))
		}
	}
	return ids
}
