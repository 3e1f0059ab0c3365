package synth

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// quotaTimeout is how long statfs(2) waits for a quota. Programs such as find(1) call it only for the type.
const quotaTimeout = 3 * time.Second

// A Limited is a table or topic, whose quota statfs(2) shows for everything in it.
type Limited interface {
	Node
	Quota(ctx context.Context) (Usage, error)
}

// Usage is a quota, or 0 for none, and how much of it is used.
type Usage struct{ QuotaBytes, UsedBytes uint64 }

// QuotaStatFs answers statfs(2) and returns true if the node is under a quota that the caller can find out.
func (s *Server) QuotaStatFs(cancel <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) bool {
	top, ok := s.topOf(s.Key(h.NodeId)).(Limited)
	if !ok {
		return false
	}
	ctx, done := s.door.Context(cancel, h, quotaTimeout)
	defer done()
	p, _ := dc.PrincipalOf(WithGroups(ctx))
	if perm, err := permOf(ctx, top); err != nil || anonymous(p) || !p.May(perm, dc.MaySearch) {
		return false
	}
	u, err := top.Quota(ctx)
	if err != nil || u.QuotaBytes == 0 {
		return false
	}
	const blockBytes = 1024
	free := (u.QuotaBytes - min(u.UsedBytes, u.QuotaBytes)) / blockBytes
	*out = fuse.StatfsOut{
		Blocks: (u.QuotaBytes + blockBytes - 1) / blockBytes, Bfree: free, Bavail: free,
		Bsize: blockBytes, Frsize: blockBytes, NameLen: dc.MaxNameBytes,
	}
	return true
}
