package kvfs

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/fs/valuefile"
	"missingos/srv/client"
	"missingos/srv/dc"
)

const (
	xattrVersion = "user.dc.version"
	xattrAt      = "user.dc.at"
	xattrTTL     = "user.dc.ttl"
	xattrExpires = synth.ExpiresXattr
)

// lateCopyTTL is the life of a row whose time of expiry has passed when it is set. A tool that copies a saved row back
// goes on to set its mode and times, or renames it.
const lateCopyTTL = 10 * time.Second

// A row is a file of a table.
type row struct {
	store Store
	table client.Descriptor
	path  string
	open  *openRows
	sight sight

	creator valuefile.Creator
}

func (f *row) Key() string { return key(f.table, f.path, false) }

func (f *row) Attr(ctx context.Context) (synth.Attr, error) {
	return f.sight.attr(ctx, f.store, f.table, f.path, false)
}

func (f *row) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if saved, resumed, err := synth.Resumed[savedHandle](ctx); err != nil {
		return nil, err
	} else if resumed {
		return f.resume(ctx, saved), nil
	}
	// The look-up just before has seen the row: which one it was is all that an open row remembers. Every read and write asks for itself.
	r := f.sight.last.Load()
	if r == nil {
		now, err := f.store.Stat(ctx, f.table, f.path)
		if err != nil {
			return nil, err
		}
		r = &now
	}
	h := f.newHandle(flags)
	if err := synth.RecheckOpen(ctx, h.name, r.Perm(), flags); err != nil {
		return nil, err
	}
	h.value.opened, h.value.created = r.Created, r.Created
	h.value.temporary = isTemporary(f.path, r.Mode, r.Size)
	h.Handle = f.open.values.Open(ctx, f.Key(), h.value, flags, versionOf(*r, nil))
	return h, nil
}

// Stat is Attr once the row is not being replaced.
func (f *row) Stat(ctx context.Context) (synth.Attr, error) {
	var r client.KVRow
	if last := f.sight.last.Load(); last != nil {
		r = *last
	}
	attr := func(size int64) synth.Attr {
		return synth.Attr{Mode: r.Mode, Size: size, UID: r.UID, GID: r.GID, ModTime: r.ModTime}
	}
	if f.creator.Take(ctx) {
		return attr(r.Size), nil
	}
	v, err := f.open.values.Stat(ctx, f.Key(), r.Size, func(ctx context.Context, data bool) (valuefile.Version, error) {
		now, value, err := f.store.GetAt(ctx, f.table, f.path, 0, data)
		if err == nil {
			r = now
		}
		return versionOf(now, value), err
	})
	if dc.KindOf(err) == dc.NotFound || err == nil && r.Dir {
		return f.Attr(ctx)
	}
	if err != nil {
		return synth.Attr{}, err
	}
	f.sight.last.Store(&r)
	return attr(v.Size), nil
}

// Truncate is truncate(2); descriptors do their own.
func (f *row) Truncate(ctx context.Context, size int64, _ synth.Handle) error {
	resize := client.KVPut{How: client.KVResize, Offset: size, MustExist: true}
	_, err := f.store.Put(synth.ByPath(ctx), f.table, f.path, resize)
	return err
}

func (f *row) SetAttr(ctx context.Context, mode, uid, gid *uint32, mtime *time.Time) error {
	return f.store.SetAttr(synth.ByPath(ctx), f.table, f.path, mode, uid, gid, mtime)
}

func (f *row) Getxattr(ctx context.Context, name string) ([]byte, error) {
	if name == xattrAt {
		revisions, err := f.store.Versions(ctx, f.table, f.path)
		return []byte(strings.Trim(fmt.Sprint(revisions), "[]")), err
	}
	if name != xattrVersion && name != xattrTTL && name != xattrExpires {
		return nil, dc.NoAttr
	}
	r, err := f.store.Stat(ctx, f.table, f.path)
	if err != nil {
		return nil, err
	}
	switch {
	case name != xattrVersion && r.Expires.IsZero():
		return nil, dc.NoAttr
	case name == xattrExpires:
		return appendExpiry(nil, r.Expires), nil
	case name == xattrTTL:
		return []byte(max(time.Millisecond, time.Until(r.Expires).Truncate(time.Millisecond)).String()), nil
	}
	return strconv.AppendUint(nil, uint64(r.Revision), 10), nil
}

// Listxattr lists only what cp -a, mv and rsync -X are to set on a copy. It goes by the look-up or fstat before it,
// because ls -l asks it of every row.
func (f *row) Listxattr(context.Context) ([]string, error) {
	if r := f.sight.last.Load(); r == nil || r.Expires.IsZero() {
		return nil, nil
	}
	if s, ok := f.store.(expirySetter); !ok || !s.KeepsExpiries() { // a node of 0.15 would refuse it on the copy
		return nil, nil
	}
	return []string{xattrExpires}, nil
}

// An expirySetter is a Store that takes the time at which a row expires.
type expirySetter interface {
	SetExpiry(ctx context.Context, t client.Descriptor, key string, at time.Time) error
	KeepsExpiries() bool
}

var _ expirySetter = (*client.KV)(nil)

func (f *row) Setxattr(ctx context.Context, name string, value []byte, _ uint32) error {
	if name == xattrTTL {
		ttl, err := synth.Duration(strings.TrimSpace(string(value)), dc.MaxKVTTL)
		if err != nil {
			return dc.Wrap(err, "kv.ttl", f.table.Name+"/"+f.path)
		}
		return f.store.SetTTL(synth.ByPath(ctx), f.table, f.path, ttl)
	}
	if s, ok := f.store.(expirySetter); ok && name == xattrExpires {
		at, err := parseExpiry(strings.TrimSpace(string(value)))
		if err != nil {
			return dc.Wrap(err, "kv.ttl", f.table.Name+"/"+f.path)
		}
		if !at.After(time.Now()) {
			return f.expireSoon(ctx, s)
		}
		return s.SetExpiry(synth.ByPath(ctx), f.table, f.path, at)
	}
	return noXattr(f.table.Name+"/"+f.path, name)
}

// expireSoon ends the row after lateCopyTTL, or when it would end anyway if that is earlier.
func (f *row) expireSoon(ctx context.Context, s expirySetter) error {
	r, err := f.store.Stat(ctx, f.table, f.path)
	if err != nil {
		return err
	}
	if !r.Expires.IsZero() && time.Until(r.Expires) < lateCopyTTL { // the write checks the caller's permission
		return s.SetExpiry(synth.ByPath(ctx), f.table, f.path, r.Expires)
	}
	return f.store.SetTTL(synth.ByPath(ctx), f.table, f.path, lateCopyTTL)
}

func (f *row) Removexattr(ctx context.Context, name string) error {
	if name == xattrTTL {
		return f.store.SetTTL(synth.ByPath(ctx), f.table, f.path, 0)
	}
	if name == xattrExpires { // rsync -X removes it from every copy in a table with a ttl, and fails on an error
		return nil
	}
	return noXattr(f.table.Name+"/"+f.path, name)
}

func noXattr(path, name string) error {
	if strings.HasPrefix(name, "user.dc.") {
		return dc.Errorf(dc.Denied, "kv.setxattr", path, "%s is read-only: it is set by the store", name)
	}
	return dc.Errorf(dc.Unsupported, "kv.setxattr", path, "rows of /dc/kv cannot store custom extended attributes")
}
