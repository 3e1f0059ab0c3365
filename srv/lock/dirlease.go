package lock

import (
	"slices"
	"time"

	"missingos/srv/dcpb"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

func isDir(rd storage.Reader, key shortlease.Key) bool {
	return lock.CheckPath("", key.Name) == nil && lock.Stat(rd, key.Name).GetDir()
}

// leaseDir grants the directory lease that r asks for. It needs the gate, because a leader of 0.11 would not wait.
func (s *Service) leaseDir(r *dcpb.LockStatRequest) time.Duration {
	if !r.DirLease || r.Stale || r.At != 0 || s.format012.Check() != nil {
		return 0
	}
	t, _, err := s.admit("lock.stat", r.Header)
	if err != nil {
		return 0
	}
	return t.dirs.Grant(shortlease.Key{Name: r.Path})
}

// changedDirs lists the paths at which a command may change or remove a directory.
func changedDirs(c *command.LockCommand) []shortlease.Key {
	switch op := c.Op.(type) {
	case *command.LockCommand_Remove:
		return []shortlease.Key{{Name: op.Remove.Path}}
	case *command.LockCommand_Rename:
		return []shortlease.Key{{Name: op.Rename.From}, {Name: op.Rename.To}}
	case *command.LockCommand_SetAttr:
		return []shortlease.Key{{Name: op.SetAttr.Path}}
	case *command.LockCommand_Txn:
		return deletedBy(op.Txn)
	case *command.LockCommand_Txns:
		return deletedBy(op.Txns.Txns...)
	}
	return nil
}

func deletedBy(txns ...*command.LockTxn) (keys []shortlease.Key) {
	for _, txn := range txns {
		for _, o := range slices.Concat(txn.GetThen(), txn.GetOtherwise()) {
			if o.Kind == command.LockTxnOp_KIND_DELETE {
				keys = append(keys, shortlease.Key{Name: o.Path})
			}
		}
	}
	return keys
}
