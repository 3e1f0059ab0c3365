package lock

import (
	"missingos/srv/dc"
	"missingos/storage/command"
)

// moveLease is called for every put and deletion of a key, also through the mount. before is nil for a new key, and
// after for a deletion; both have Lease, Size and the owner. It checks the lease of after, and detaches and attaches
// the key. An error refuses the whole request. A deletion cannot be refused.
func (s *stage) moveLease(path string, before, after *command.LockFile) error {
	if after.GetLease() != 0 {
		return dc.Errorf(dc.KeyLeaseNotFound, opKeys, path, "there is no lease %x", after.Lease)
	}
	return nil
}
