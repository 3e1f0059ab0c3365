package lock

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// The rows of leases:
//
//	T<id>              KeyLease
//	A<id><dir>\0<key>  empty: the key is attached to the lease
const (
	rowLease    = 'T'
	rowAttached = 'A'
)

const opLease = "lock.lease"

// chosenLease marks the ids that the machine chooses, which keeps them away from the small ones that callers give.
const chosenLease = 1 << 62

// Events of leases.
type (
	// LeaseGranted tells of a new lease.
	LeaseGranted struct{ Lease *command.KeyLease }
	// LeaseEnded tells of a revocation or an expiry.
	LeaseEnded struct{ Serial uint64 }
)

func leaseKey(id int64) []byte { return numberKey(rowLease, uint64(id)) }

func attachedKey(id int64, path string) []byte {
	dir, key := KeyOfPath(path)
	return append(append(append(numberKey(rowAttached, uint64(id)), dir...), 0), key...)
}

// Lease returns the record of a lease; nil if there is none.
func Lease(r storage.Reader, id int64) *command.KeyLease {
	b, ok := r.Get(leaseKey(id))
	if !ok {
		return nil
	}
	l := &command.KeyLease{}
	decode(b, l)
	return l
}

// Leases yields all leases.
func Leases(r storage.Reader) iter.Seq[*command.KeyLease] {
	return func(yield func(*command.KeyLease) bool) {
		for _, b := range r.Scan(prefixed([]byte{rowLease})) {
			l := &command.KeyLease{}
			if decode(b, l); !yield(l) {
				return
			}
		}
	}
}

// LeasedPaths returns the paths of a lease's keys, in the order of the keys.
func LeasedPaths(r storage.Reader, id int64) (paths []string) {
	prefix := numberKey(rowAttached, uint64(id))
	for k := range r.Scan(prefixed(prefix)) {
		dir, key, _ := bytes.Cut(k[len(prefix):], []byte{0})
		paths = append(paths, KeyPath(string(dir), key))
	}
	return paths
}

// CheckLeaseUser returns dc.Denied if the lease is another user's and uid is not root.
func CheckLeaseUser(l *command.KeyLease, uid uint32) error {
	if l == nil || uid == 0 || uid == l.Uid {
		return nil
	}
	return dc.Errorf(dc.Denied, opLease, "", "lease %x belongs to uid %d, not to uid %d", l.Id, l.Uid, uid)
}

func noLease(id int64) error {
	return dc.Errorf(dc.KeyLeaseNotFound, opLease, "", "there is no lease %x", id)
}

func (s *stage) grantLease(c *command.KeyLeaseGrant) (*command.LockResult, error) {
	switch {
	case c.TtlSeconds > dc.MaxKeyLeaseSeconds:
		return nil, dc.Errorf(dc.TooLarge, opLease, "",
			"a time to live of %d s exceeds the limit of %d (MaxKeyLeaseSeconds)", c.TtlSeconds, dc.MaxKeyLeaseSeconds)
	case Lease(s, c.Id) != nil:
		return nil, dc.Errorf(dc.Exists, opLease, "", "there is a lease %x already", c.Id)
	case s.state.Leases >= dc.MaxKeyLeases:
		return nil, dc.Errorf(dc.NoSpace, opLease, "", "there are %d leases, the limit (MaxKeyLeases)", dc.MaxKeyLeases)
	}
	l := &command.KeyLease{Id: c.Id, TtlSeconds: max(c.TtlSeconds, dc.MinKeyLeaseSeconds), Uid: c.Uid}
	// A restore or recovery raises the revision above all counters, and with it this one.
	l.Serial = max(s.state.LastLease, s.state.Revision) + 1
	if c.Id == 0 {
		for Lease(s, chosenLease|int64(l.Serial)) != nil {
			l.Serial++
		}
		l.Id = chosenLease | int64(l.Serial)
	}
	s.state.LastLease = l.Serial
	s.state.Leases++
	s.put(leaseKey(l.Id), l)
	s.emit(LeaseGranted{l})
	return &command.LockResult{Lease: l}, nil
}

func (s *stage) revokeLease(c *command.KeyLeaseRevoke) (*command.LockResult, error) {
	l := Lease(s, c.Id)
	switch {
	case c.Epoch != 0 && c.Epoch != s.state.Epoch:
		return nil, dc.Errorf(dc.Conflict, opLease, "",
			"lease %x was counted out in epoch %d; another leader has taken over since", c.Id, c.Epoch)
	case l == nil || c.Serial != 0 && c.Serial != l.Serial:
		return nil, noLease(c.Id)
	}
	if err := CheckLeaseUser(l, c.Uid); err != nil {
		return nil, err
	}
	s.deleteKeys(LeasedPaths(s, l.Id))
	s.delete(leaseKey(l.Id))
	s.state.Leases--
	s.emit(LeaseEnded{l.Serial})
	return &command.LockResult{}, nil
}

// moveLease is called for every put and deletion of a key, also through the mount. before is nil for a new key, and
// after for a deletion; both have Lease and Size. It checks the lease of after, and detaches and attaches the key. An
// error refuses the whole request. A deletion cannot be refused.
func (s *stage) moveLease(path string, before, after *command.LockFile) error {
	s.state.LastKeyChange = s.begin()
	if l := s.leaseOf(before); l != nil {
		l.Keys, l.Bytes = l.Keys-1, l.Bytes-uint64(len(path))-before.Size
		s.put(leaseKey(l.Id), l)
		s.delete(attachedKey(l.Id, path))
	}
	if after.GetLease() == 0 {
		return nil
	}
	l := s.leaseOf(after)
	if l == nil {
		return noLease(after.Lease)
	}
	l.Keys, l.Bytes = l.Keys+1, l.Bytes+uint64(len(path))+after.Size
	if l.Keys > dc.MaxKeyChanges || l.Bytes > dc.MaxKeyChangeBytes {
		return dc.Errorf(dc.TooLarge, opLease, path,
			"a lease has at most %d keys (MaxKeyChanges) of %d MiB in all (MaxKeyChangeBytes); use several leases",
			dc.MaxKeyChanges, dc.MaxKeyChangeBytes/dc.MiB)
	}
	s.put(leaseKey(l.Id), l)
	s.set(attachedKey(l.Id, path), nil)
	return nil
}

func (s *stage) leaseOf(f *command.LockFile) *command.KeyLease {
	if f.GetLease() == 0 {
		return nil
	}
	return Lease(s, f.Lease)
}
