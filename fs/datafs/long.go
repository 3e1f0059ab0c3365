package datafs

import (
	"context"
	"hash/fnv"
	"io"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/datafs/internal/host"
	"missingos/fs/datafs/internal/longlink"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// This file has the core's part in long entries (docs/design/long-entries.md).

// KeepLongEntries lets the kernel keep quiet files for minutes, if enabled, and withdraws what earlier daemons have let
// it keep. Their names are in the file at path. Call it before the first connection is attached, and close the result
// after [FS.Close].
func (s *shared) KeepLongEntries(path string, enabled bool) (io.Closer, error) {
	cfg := longlink.Config{
		Path: path, Policy: func() uint64 { return 0 }, Log: s.cfg.Log,
		LeaseOf: func(file.Ino) file.Lease { return nil },
		// A daemon of 0.15 would not withdraw them.
		Enabled: func() bool { return enabled && !s.restarting.Load() && s.cfg.Formats.Check(dc.Format016) == nil },
	}
	if s.cfg.Shim != nil {
		cfg.Shim = *s.cfg.Shim
	}
	if leases := s.node.LeaseFinder; leases != nil {
		cfg.LeaseOf = leases.LeaseOf
	}
	if auth, ok := s.cfg.Auth.(interface{ Generation() uint64 }); ok {
		cfg.Policy = auth.Generation
	}
	links, err := longlink.Open(cfg)
	if err != nil {
		return nil, err
	}
	s.longLinks = links
	return links, nil
}

// AttachDevice follows [FS.Attach], and gives the connection long entries if its kernel can expire a name.
func (f *FS) AttachDevice(settings *fuse.InitIn, device longlink.Device) {
	unnamed := f.guest && f.pages.root == "" // the next daemon could not tell which names are its own
	if f.longLinks == nil || !f.keeps.Load() || settings.Flags64()&fuse.CAP_HAS_EXPIRE_ONLY == 0 || unnamed {
		return
	}
	key := fnv.New64a()
	if f.guest {
		_, _ = key.Write([]byte(f.pages.root)) // it cannot fail
	}
	link, left := f.longLinks.Link(key.Sum64(), device, f.takenOver)
	f.longLink = link
	f.kernel.AttachLong(host.Link(link, device), left)
}

// detachLong comes when the connection is served no more, and before it leaves the node's kernelcache.Set.
func (f *FS) detachLong(next longlink.Successor) {
	if left := f.kernel.DetachLong(); f.longLink != nil {
		f.longLink.Close(left, next)
	}
}

// isClosed tells that nobody on this node has a file open.
func (s *shared) isClosed(ino file.Ino) bool { return s.open(ino) == nil }

// mayBeLong tells whether a name that was found for the caller of ctx can get a long entry. A database is recognized by
// the name under which its index was looked up lately.
func mayBeLong(ctx context.Context, name string) bool {
	return !isUnchecked(ctx) && !namesIndex(name, dbindex.SQLite) && !namesIndex(name, dbindex.LMDB)
}

// isUnchecked tells that the kernel lets the caller of ctx pass modes that its principal does not.
func isUnchecked(ctx context.Context) bool {
	who, _ := dc.PrincipalOf(ctx)
	return who.Via != nil && who.Via.Unchecked
}

// passGate comes before the answer to a GETATTR. It holds a path through a directory until no long name there is
// wrong, or one that the caller could not look up.
func (f *FS) passGate(cancel <-chan struct{}, h *fuse.InHeader) fuse.Status {
	dir := file.Ino(h.NodeId)
	if h.Opcode != opGetAttr || !f.kernel.HasLong(dir) {
		return fuse.OK
	}
	ctx, stop := f.req.Context(cancel, h, dc.OpTimeout)
	defer stop()
	if isUnchecked(ctx) || f.rights.Admit(ctx) != nil {
		f.kernel.Drain(dir)
	}
	switch passed, err := f.kernel.AwaitGate(ctx, h.Pid, dir); {
	case err != nil:
		return f.req.Status(ctx, dc.Errorf(dc.KindOf(err), "stat", dir.String(),
			"waited for the kernel to forget old names of the directory: %w", err))
	case !passed:
		return fuse.Status(unix.ESTALE) // the kernel repeats the call, so it is nobody's error
	}
	return fuse.OK
}
