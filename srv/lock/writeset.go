package lock

import (
	"slices"

	"missingos/srv/shortlease"
	"missingos/storage/command"
)

// A writeSet has the paths at which a command may change an existing file or directory. Their leases must end first.
type writeSet struct{ files, dirs []shortlease.Key }

func changedBy(c *command.LockCommand) (w writeSet) {
	switch op := c.Op.(type) {
	case *command.LockCommand_Create:
		w.addFile(op.Create.Path)
	case *command.LockCommand_Put:
		w.addFile(op.Put.Path)
	case *command.LockCommand_Remove:
		w.addFileOrDir(op.Remove.Path)
	case *command.LockCommand_SetAttr:
		w.addFileOrDir(op.SetAttr.Path)
	case *command.LockCommand_Rename:
		w.addFileOrDir(op.Rename.From)
		w.addFileOrDir(op.Rename.To)
	case *command.LockCommand_Release:
		if op.Release.Ephemeral {
			w.addFile(op.Release.Path)
		}
	case *command.LockCommand_Batch:
		for _, change := range op.Batch.Changes {
			if change.Put != nil {
				w.addFile(change.Put.Path)
			} else if change.Release.GetEphemeral() {
				w.addFile(change.Release.Path)
			}
		}
	case *command.LockCommand_Txn:
		w.addTxns(op.Txn)
	case *command.LockCommand_Txns:
		w.addTxns(op.Txns.Txns...)
	case *command.LockCommand_OpenSession, *command.LockCommand_EndSession, *command.LockCommand_Reap:
		w.files = []shortlease.Key{{Expires: true}}
	case *command.LockCommand_Acquire, *command.LockCommand_Advance, *command.LockCommand_Compact:
	default:
		w.files = []shortlease.Key{{}}
	}
	return w
}

func (w *writeSet) addFile(path string) { w.files = append(w.files, shortlease.Key{Name: path}) }

func (w *writeSet) addFileOrDir(path string) {
	w.addFile(path)
	w.dirs = append(w.dirs, shortlease.Key{Name: path})
}

func (w *writeSet) addTxns(txns ...*command.LockTxn) {
	for _, txn := range txns {
		for _, o := range slices.Concat(txn.GetThen(), txn.GetOtherwise()) {
			switch o.Kind {
			case command.LockTxnOp_KIND_READ, command.LockTxnOp_KIND_LIST:
			case command.LockTxnOp_KIND_DELETE:
				w.addFileOrDir(o.Path)
			default:
				w.addFile(o.Path)
			}
		}
	}
}
