package client

import (
	"context"
	"time"

	"missingos/srv/dcpb"
)

// unchangedUntil shortens the lease of a table or topic to the time for which its owner and mode are those of d.
func (m *Meta) unchangedUntil(d Descriptor, lease time.Time) time.Time {
	switch cached, until := m.cache.Peek(descriptorName{kind: d.Kind, name: d.Name}); {
	case cached != d:
		return time.Time{}
	case until.Before(lease):
		return until
	}
	return lease
}

// UnchangedUntil returns a time before which no drop, chmod or chown of the table returns. It asks nobody: [KV.Table]
// and [KV.Alive] extend the time, which may be zero.
func (k *KV) UnchangedUntil(t Descriptor) time.Time {
	_, until := k.alive.Peek(t.ID)
	return k.meta.unchangedUntil(t, until)
}

// HasDir tells whether this node holds a lease on a directory.
func (l *Lock) HasDir(path string) bool {
	_, until := l.dirs.Peek(path)
	return !until.IsZero()
}

// StatDir is [Lock.Stat] under a directory lease, which it takes or renews if need be. The directory does not change
// before until, which may be zero. The caller must have checked search permission on the path.
func (l *Lock) StatDir(ctx context.Context, path string) (f LockFile, until time.Time, err error) {
	return l.dirs.Get(path, func() (LockFile, time.Duration, error) {
		if _, busy := l.leasing.LoadOrStore(path, true); busy { // plain stats travel in batches
			f, err := l.Stat(ctx, path)
			return f, 0, err
		}
		defer l.leasing.Delete(path)
		ask := func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockStatReply, error) {
			return c.Stat(ctx, &dcpb.LockStatRequest{Header: h, Path: path, DirLease: true})
		}
		r, err := lockCall(ctx, l, false, ask)
		return lockFile(r.GetFile()), time.Duration(r.GetDirLeaseNs()), err
	})
}
