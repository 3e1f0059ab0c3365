package lock

import (
	"context"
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

// mayLease needs the gate, because a successor that runs 0.11 would not wait for a lease.
func (s *Service) mayLease(r statRequest) bool {
	return r.GetShortLease() != nil && s.cfg.Formats.Check(dc.Format012) == nil
}

// viewFor is view. It relies on clocks only for a caller that does so itself.
func (s *Service) viewFor(ctx context.Context, op string, r statRequest, fn func(storage.Reader) error) error {
	if !s.mayLease(r) {
		return s.view(ctx, op, r.GetHeader(), fn)
	}
	t, _, err := s.admit(op, r.GetHeader())
	if err != nil {
		return err
	}
	return t.shortLeases.View(ctx, t.replica, fn)
}

// lookFor is look for a Stat. A directory lease outlasts what viewFor vouches for.
func (s *Service) lookFor(
	ctx context.Context, op string, r *dcpb.LockStatRequest, fn func(storage.Reader) error,
) error {
	if r.At != 0 || r.Stale || r.DirLease {
		return s.look(ctx, op, r.Header, r.At, r.Stale, fn)
	}
	return s.viewFor(ctx, op, r, fn)
}

// grantShort adds a short lease to the reply about a file if it can, and with it the value if that is small. The lease
// does not cover the file's lock.
func (s *Service) grantShort(out *dcpb.LockStatReply, r statRequest, rd storage.Reader, path string, asked time.Time) {
	h, f := r.GetHeader(), out.File
	if !s.mayLease(r) || f == nil || f.Dir || out.Unfinished ||
		untrusted(h) && checkView(rd, "lock.stat", rpc.Principal(h), path, 0, dc.MayRead) != nil {
		return
	}
	t, leased := s.leaders.Of(dc.GroupID(h.GetGroup())), shortlease.Key{Name: path, Expires: expires(rd, path, f)}
	out.ShortLease = t != nil && t.shortLeases.Grant(t.replica.Group(), r.GetShortLease(), leased, asked)
	if out.ShortLease && uint64(len(f.Value)) < f.Size && f.Size <= dc.SmallValueBytes {
		f.Value = lock.Value(rd, path)
	}
}

// expires reports whether a file goes with a session or with the lease of a key.
func expires(rd storage.Reader, path string, f *dcpb.LockFileInfo) bool {
	return f.Ephemeral || lock.Stat(rd, path).GetLease() != 0
}
