package kv

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/shortlease"
	"missingos/storage/command"
)

// A writeSet has the existing rows that a command may change or hand to another group. Their leases must end first.
type writeSet struct {
	table   uint64
	keys    []shortlease.Key
	removed []shortlease.Key // those of the keys that may go away
	tree    []byte           // the one of them whose change can affect what is below it
}

func changedBy(op proto.Message) (w writeSet) {
	if c, ok := op.(tableRequest); ok {
		w.table = c.GetTable()
	}
	switch c := op.(type) {
	case *command.KVPut:
		w.write(c.Key)
	case *command.KVPuts:
		for _, p := range c.Puts {
			w.write(p.Key)
		}
	case *command.KVTxn:
		w.addTxns(c)
	case *command.KVTxns:
		w.addTxns(c.Txns...)
	case *command.KVPrepare, *command.KVDecide:
		for _, p := range partsOf(op) {
			w.table = p.Txn.Table
			w.addTxns(p.Txn)
		}
	case *command.KVFinish, *command.KVResolve: // locked rows cannot be read, so they have no leases
	case *command.KVRemove:
		w.remove(c.Key)
	case *command.KVSetAttr:
		w.write(c.Key)
		w.tree = c.Key
	case *command.KVRename:
		w.write(c.To)
		w.remove(c.From)
		w.tree = c.From
	case *command.KVLend: // nothing that KVSettle changes can be read until then
		return changedBy(c.Rename)
	case *command.KVLand:
		return changedBy(c.Intent.Rename)
	case *command.EndTrash:
		w.keys = []shortlease.Key{{Table: c.Id}}
	case *command.KVExpire:
		w.keys = []shortlease.Key{{Expires: true}}
	case *command.KVLoad, *command.KVDrop, *command.KVTell: // to go through its keys would slow every bulk load
		w.keys = []shortlease.Key{{Table: w.table}}
	case *command.KVMoveStep: // RELEASE needs it; at FREEZE, a wait for a holder does not stop the range's writes
		if c.Step == command.KVMoveStep_FREEZE || c.Step == command.KVMoveStep_RELEASE {
			w.keys = []shortlease.Key{{Table: c.Move.Table}}
		}
	case *command.KVMkdir, *command.KVSettle, *command.KVSweep, *command.KVPurge, *command.KVSetTable, *command.KVSplit,
		*command.KVMerge, *command.KVAdvance, *command.KVJoin, *command.KVTold, *command.KVHolders, *command.KVIndexStep:
	case *command.KVTextUpdate:
	case *command.KVUniqueStep:
	case *command.KVRemovedStep: // it writes rows only in the trash, where nobody reads them
	default:
		w.keys = []shortlease.Key{{}}
	}
	return w
}

func (w *writeSet) write(key []byte) {
	if len(key) > 0 { // the machine refuses an empty key
		w.keys = append(w.keys, shortlease.Key{Table: w.table, Name: string(key)})
	}
}

func (w *writeSet) remove(key []byte) {
	w.write(key)
	w.removed = append(w.removed, shortlease.Key{Table: w.table, Name: string(key)})
}

func (w *writeSet) addTxns(txns ...*command.KVTxn) {
	for _, txn := range txns {
		for _, a := range slices.Concat(txn.Then, txn.Otherwise) {
			switch a.Act.(type) {
			case *command.KVAction_Get:
			case *command.KVAction_Delete:
				w.remove(a.Key)
			default:
				w.write(a.Key)
			}
		}
	}
}
