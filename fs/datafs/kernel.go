package datafs

import (
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Attach lets the kernel cache answers, if it is recent enough. It must be called before the first request; Init does
// that. notify is fuse.Server.InodeNotify, inherited says that earlier daemons have served the connection, and crashed
// that one of them has not stopped cleanly.
func (f *FS) Attach(settings *fuse.InitIn, notify kernelcache.Notifier, inherited, crashed bool) {
	f.mapsDirect.Store(settings.Flags64()&fuse.CAP_DIRECT_IO_ALLOW_MMAP != 0)
	const noFlushMinor = 35 // Linux 5.16
	f.skipsFlush.Store(settings.Minor >= noFlushMinor)
	if f.attached, f.takenOver = true, inherited; !f.guest && !inherited {
		f.records.Clear()
		f.losses.LoseMount()
	}
	f.unknownReaders = f.unknownReaders || f.guest && crashed
	f.kernels.Add(f.kernel)
	if f.kernel.Attach(settings, notify, f.started, inherited, crashed) {
		f.keeps.Store(true)
	}
}

// AwaitExpiry blocks until the names that the kernel has cached so far have expired.
func (f *FS) AwaitExpiry() {
	time.Sleep(kernelcache.KeptMost)
	f.kernel.RevokeLong() // last, for the sake of lookups that were under way
}

// checkAbsent comes before the answer to a GETATTR. It looks up the absent names that are in doubt, and shuts the
// directory if one exists, or if waiting for them to expire is faster.
func (f *FS) checkAbsent(cancel <-chan struct{}, h *fuse.InHeader) {
	k, dir := f.kernel, file.Ino(h.NodeId)
	names := k.Doubted(dir)
	if len(names) == 0 {
		return
	}
	ctx, stop := f.req.Context(cancel, h, kernelcache.KeptFor)
	defer stop()
	ctx = f.node.AsDaemon(ctx) // the names may be another user's
	for _, name := range names {
		if _, err := f.cfg.Service.Lookup(ctx, dir, name); err == nil || dc.KindOf(err) != dc.NotFound {
			k.Refute(dir, name)
		}
	}
}
