package lock

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/machine/lock"
)

func isDir(rd storage.Reader, key shortlease.Key) bool {
	return lock.CheckPath("", key.Name) == nil && lock.Stat(rd, key.Name).GetDir()
}

// leaseDir grants the directory lease that r asks for. It needs the gate, because a leader of 0.11 would not wait.
func (s *Service) leaseDir(r *dcpb.LockStatRequest) time.Duration {
	if !r.DirLease || r.Stale || r.At != 0 || s.cfg.Formats.Check(dc.Format012) != nil {
		return 0
	}
	t, _, err := s.admit("lock.stat", r.Header)
	if err != nil {
		return 0
	}
	return t.dirs.Grant(shortlease.Key{Name: r.Path})
}
