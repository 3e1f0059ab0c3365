package block

import (
	"os"

	"missingos/srv/dc"
)

// identityFinalized implies identityCompressed, and changes no format of the store. Release 0.11 reads the identity
// before it opens a log or a replica, and exits if it is "of a later version". That protects the node's whole
// directory.
const identityFinalized = 0x334449424344 // "DCBID3"

// RefusesOlder tells whether releases before 0.12 refuse to open the store.
func (s *Store) RefusesOlder() bool {
	s.markMu.Lock()
	defer s.markMu.Unlock()
	return s.finalized
}

// RefuseOlder durably sets whether releases before 0.12 refuse to open the store.
func (s *Store) RefuseOlder(refuse bool) error {
	s.markMu.Lock()
	defer s.markMu.Unlock()
	if s.finalized == refuse {
		return nil
	}
	magic := uint64(identityCompressed)
	if refuse {
		magic = identityFinalized
	}
	if err := s.writeIdentity(magic); err != nil {
		return dc.Wrap(err, "mark block store", s.cfg.Dir)
	}
	s.finalized = refuse
	s.marked.Store(true)
	return nil
}

// RefuseOlder makes releases before 0.12 refuse the store in dir, which is not open and need not exist yet.
func RefuseOlder(dir string) error {
	s := &Store{cfg: Config{Dir: dir}}
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		err = s.readIdentity()
	}
	if err != nil {
		return dc.Wrap(err, "mark block store", dir)
	}
	return s.RefuseOlder(true)
}
