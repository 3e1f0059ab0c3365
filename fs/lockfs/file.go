package lockfs

import (
	"context"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/fs/valuefile"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// Attributes of files.
const (
	xattrVersion = "user.dc.version"
	xattrFence   = "user.dc.fence"
)

// A file is a regular file of the store.
type file struct {
	store     Store
	path      string
	ephemeral bool
	shared    *shared
	sight     sight

	creator valuefile.Creator
}

func (f *file) Key() string { return key(f.path, false) }

func (f *file) Attr(ctx context.Context) (synth.Attr, error) {
	return f.sight.attr(ctx, f.store, f.path, false)
}

// Stat is Attr once the file is not being replaced.
func (f *file) Stat(ctx context.Context) (synth.Attr, error) {
	var got client.LockFile
	if last := f.sight.last.Load(); last != nil {
		got = *last
	}
	attr := func(size int64) synth.Attr {
		return synth.Attr{Mode: got.Mode, Size: size, UID: got.UID, GID: got.GID, ModTime: got.ModTime}
	}
	if f.creator.Take(ctx) {
		return attr(got.Size), nil
	}
	get := func(ctx context.Context, data bool) (valuefile.Version, error) {
		now, err := fetch(ctx, f.store, f.path, data)
		if err == nil {
			got = now
		}
		return versionOf(now), err
	}
	v, err := f.shared.values.Stat(ctx, f.Key(), got.Size, get)
	if dc.KindOf(err) == dc.NotFound || err == nil && got.Dir {
		return f.Attr(ctx)
	}
	if err != nil {
		return synth.Attr{}, err
	}
	got.Value = nil
	f.sight.last.Store(&got)
	return attr(v.Size), nil
}

func (f *file) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	saved, resumed, err := synth.Resumed[savedHandle](ctx)
	if err != nil {
		return nil, err
	} else if resumed {
		return f.resume(ctx, saved), nil
	}
	h := newHandle(f.store, f.path)
	var got client.LockFile
	if f.ephemeral && flags&unix.O_ACCMODE != unix.O_RDONLY {
		got, h.keep, err = f.store.Keep(ctx, f.path, false, 0o666)
	} else {
		got, err = f.store.Stat(client.WithShortLease(ctx), f.path)
	}
	if err == nil {
		err = synth.RecheckOpen(ctx, f.Key(), permOf(got), flags)
	}
	if err != nil {
		if h.keep != nil {
			h.keep.Abandon()
		}
		return nil, err
	}
	h.created, h.key, h.sight = got.Created, got.Key, &f.sight
	h.Handle = f.shared.values.Open(ctx, f.Key(), content{h}, flags, versionOf(got))
	return h, nil
}

func (d *dir) createFile(
	ctx context.Context, path string, ephemeral bool, flags, mode uint32,
) (synth.Node, synth.Handle, error) {
	h, exclusive := newHandle(d.store, path), flags&unix.O_EXCL != 0
	var f client.LockFile
	var err error
	h.Handle, err = d.shared.values.Create(ctx, key(path, false), content{h}, flags,
		func(ctx context.Context) (_ valuefile.Version, isNew bool, err error) {
			if ephemeral {
				f, h.keep, err = d.store.Keep(synth.ByPath(ctx), path, exclusive, mode)
			} else {
				f, err = d.store.Create(synth.ByPath(ctx), path, exclusive, mode)
			}
			if err == nil {
				err = synth.CheckCreated(ctx, key(path, false), permOf(f), flags)
			}
			if err != nil && h.keep != nil {
				h.keep.Abandon()
			}
			h.created, h.key = f.Created, f.Key
			return versionOf(f), f.Version == f.Created && f.Size == 0, err
		})
	if err != nil {
		return nil, nil, err
	}
	created := d.node(path, f)
	if n, ok := created.(*file); ok {
		n.creator.Set(ctx)
		h.sight = &n.sight
	}
	return created, h, nil
}

// Truncate is truncate(2); descriptors do their own.
func (f *file) Truncate(ctx context.Context, size int64, _ synth.Handle) error {
	got, err := f.store.Stat(ctx, f.path)
	if err != nil {
		return err
	}
	v := content{newHandle(f.store, f.path)}
	v.h.created, v.h.key = got.Created, got.Key
	if err := v.CheckSize(size); err != nil {
		return err
	}
	_, err = v.Put(synth.ByPath(ctx), valuefile.Change{How: client.KVResize, Offset: size})
	return err
}

func (f *file) SetAttr(ctx context.Context, mode, uid, gid *uint32, mtime *time.Time) error {
	return f.store.SetAttr(synth.ByPath(ctx), f.path, mode, uid, gid, mtime)
}

func (f *file) Getxattr(ctx context.Context, name string) ([]byte, error) {
	switch name {
	case xattrVersion:
		return version(ctx, f.store, f.path)
	case xattrFence:
		fence, err := f.store.Fence(ctx, f.path)
		if err != nil {
			return nil, err
		}
		return number(fence), nil
	}
	return nil, dc.NoAttr
}

func (f *file) Setxattr(_ context.Context, name string, _ []byte, _ uint32) error {
	if name == synth.ExpiresXattr {
		return nil
	}
	return noXattr(f.path, name)
}

func (f *file) Removexattr(_ context.Context, name string) error { return removeXattr(f.path, name) }

func (f *file) Listxattr(ctx context.Context) ([]string, error) {
	names := []string{xattrVersion}
	if _, err := f.store.Fence(ctx, f.path); err == nil {
		names = append(names, xattrFence)
	}
	return names, nil
}

func version(ctx context.Context, s Store, path string) ([]byte, error) {
	f, err := s.Stat(ctx, path)
	if err != nil {
		return nil, err
	}
	return number(f.Version), nil
}

func number(r dc.Revision) []byte { return strconv.AppendUint(nil, uint64(r), 10) }
