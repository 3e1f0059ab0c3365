package lock

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/machine/lock"
)

// A statRequest is a request of Stat or Stats.
type statRequest interface {
	GetHeader() *dcpb.Header
	GetShortLease() *dcpb.ShortLeaseRequest
}

// grantShort adds a short lease to the reply about a file if it can, and with it the value if that is small. The lease
// does not cover the file's lock.
func (s *Service) grantShort(out *dcpb.LockStatReply, r statRequest, rd storage.Reader, path string, asked time.Time) {
	h, f := r.GetHeader(), out.File
	if r.GetShortLease() == nil || f == nil || f.Dir || out.Unfinished ||
		s.format012.Check() != nil || // a successor that runs 0.11 would not wait for the lease
		untrusted(h) && checkView(rd, "lock.stat", rpc.Principal(h), path, 0, dc.MayRead) != nil {
		return
	}
	leased := shortlease.Key{Name: path, Expires: f.Ephemeral}
	out.ShortLease = s.shortLeases.Grant(dc.GroupID(h.GetGroup()), r.GetShortLease(), leased, asked)
	if out.ShortLease && uint64(len(f.Value)) < f.Size && f.Size <= dc.SmallValueBytes {
		f.Value = lock.Value(rd, path)
	}
}
