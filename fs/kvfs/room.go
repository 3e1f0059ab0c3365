package kvfs

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/safeguard"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/rowname"
)

// Tables is what the room needs of tables.
type Tables interface {
	CreateTable(ctx context.Context, name string, mode uint32) (client.Descriptor, error)
	Table(ctx context.Context, name string) (client.Descriptor, error)
	Tables(ctx context.Context, after string, limit int) ([]client.Descriptor, error)
	DropTable(ctx context.Context, t client.Descriptor, onlyIfEmpty bool) error
	TableStat(ctx context.Context, t client.Descriptor) (client.KVStat, error)
	SetTableTTL(ctx context.Context, t client.Descriptor, ttl time.Duration) error
	Alive(ctx context.Context, t client.Descriptor) error
	Configure(ctx context.Context, t client.Descriptor, s client.KVSettings) error
}

// Ranges is what it needs of their ranges.
type Ranges interface {
	Split(ctx context.Context, t client.Descriptor, route string) error
	Merge(ctx context.Context, t client.Descriptor, route string) error
	Group(ctx context.Context, name string) (dc.GroupID, error)
	Move(ctx context.Context, t client.Descriptor, route string, to dc.GroupID) error
	Spread(ctx context.Context, t client.Descriptor) error
}

// Rows is what it needs of rows.
type Rows interface {
	Stat(ctx context.Context, t client.Descriptor, key string) (client.KVRow, error)
	Get(ctx context.Context, t client.Descriptor, key string) (client.KVRow, []byte, error)
	List(ctx context.Context, t client.Descriptor, dir, after string, limit int) ([]client.KVRow, error)
	Put(ctx context.Context, t client.Descriptor, key string, p client.KVPut) (client.KVRow, error)
	Remove(ctx context.Context, t client.Descriptor, key string, dir bool) error
	Mkdir(ctx context.Context, t client.Descriptor, key string, mode uint32) (client.KVRow, error)
	Rename(ctx context.Context, t client.Descriptor, from, to string, noReplace bool) error
	SetAttr(ctx context.Context, t client.Descriptor, key string, mode, uid, gid *uint32, mtime *time.Time) error
	SetTTL(ctx context.Context, t client.Descriptor, key string, ttl time.Duration) error
}

// Bulk is what it needs beside single rows.
type Bulk interface {
	Load(ctx context.Context, t client.Descriptor, rows []client.KVPair) (left []int, err error)
	Gets(ctx context.Context, t client.Descriptor, keys []string, values bool, fn func(client.KVPair) error) error
	Scan(ctx context.Context, t client.Descriptor, s client.KVScan, fn func(client.KVPair) error) error
	Txn(ctx context.Context, t client.Descriptor, x client.KVTxn) (client.KVTxnResult, error)
}

// History is what it needs of the past.
type History interface {
	SetTableHistory(ctx context.Context, t client.Descriptor, keep time.Duration) error
	GetAt(ctx context.Context, t client.Descriptor, key string, at dc.Revision, value bool) (client.KVRow, []byte, error)
	ListAt(ctx context.Context, t client.Descriptor, dir, after string, limit int, at dc.Revision) ([]client.KVRow, error)
	Versions(ctx context.Context, t client.Descriptor, key string) ([]uint64, error)
	Changes(ctx context.Context, t client.Descriptor, w *client.KVWatch) ([]client.KVPair, error)
}

// Store is all of /dc/kv; *client.KV is one.
type Store interface {
	Tables
	Ranges
	Rows
	Bulk
	History
}

// A tableLeaser is a Store that holds directory leases on tables.
type tableLeaser interface {
	UnchangedUntil(t client.Descriptor) time.Time
}

var (
	_ Store       = (*client.KV)(nil)
	_ tableLeaser = (*client.KV)(nil)
)

// New gives the room's root directory. Locks on its rows exclude only the processes of this node; see [NewWithLocks].
func New(s Store) synth.Dir { return NewWithLocks(s, nil) }

// NewWithLocks gives the root directory of a tree whose row locks exclude across nodes.
func NewWithLocks(s Store, locks Locks) synth.Dir {
	return &root{store: s, open: &openRows{locks: rowLocks{store: locks}}}
}

// root lists the tables.
type root struct {
	store Store
	open  *openRows
}

func (r *root) Key() string { return "kv" }

func (r *root) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o1777, Until: synth.Forever}, nil
}

func (r *root) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if name == controlName {
		return safeguard.Control(r.Key(), safeguards(r.store))
	}
	t, err := findTable(ctx, r.store, name)
	if err != nil {
		return nil, err
	}
	return &dir{store: r.store, open: r.open, table: t}, nil
}

// findTable looks up a name. Its descriptor may be a second old, so the table's group is asked whether it still exists:
// a table that was dropped on another node is gone here at once, and its name free.
func findTable(ctx context.Context, s Store, name string) (client.Descriptor, error) {
	for try := 0; ; try++ {
		t, err := s.Table(ctx, name)
		if err != nil {
			return t, err
		}
		if err = s.Alive(ctx, t); dc.KindOf(err) != dc.NotFound || try > 0 { // else it may have been created again
			return t, err
		}
	}
}

func (r *root) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	tables, err := r.store.Tables(ctx, after, min(limit, dc.MaxScanPage))
	if err != nil {
		return nil, err
	}
	out := make([]synth.DirEntry, len(tables))
	for i, t := range tables {
		out[i] = synth.DirEntry{Name: t.Name, IsDir: true, Key: key(t, "", true)}
	}
	return out, nil
}

func (r *root) Mkdir(ctx context.Context, name string, mode uint32) (synth.Node, error) {
	t, err := r.store.CreateTable(ctx, name, mode)
	if err != nil {
		return nil, err
	}
	return &dir{store: r.store, open: r.open, table: t}, nil
}

func (r *root) Rmdir(ctx context.Context, name string) error {
	t, err := r.store.Table(ctx, name)
	if err != nil {
		return err
	}
	return r.store.DropTable(r.open.removers.with(ctx, t.ID), t, true)
}

// key is a file's identity. A table's id is in it, so that a table made anew under an old name is another directory; a directory's ends in
// a slash, so that a name that was a row and is a directory now is another inode.
func key(t client.Descriptor, path string, isDir bool) string {
	k := strconv.AppendUint(append(make([]byte, 0, 128), "kv/"...), t.ID, 10)
	if path != "" {
		k = append(append(k, '/'), path...)
	}
	if isDir {
		k = append(k, '/')
	}
	return string(k)
}

// A dir is a table, or a directory in one.
type dir struct {
	store Store
	table client.Descriptor
	path  string // "" is the table
	open  *openRows
	sight sight
}

var _ synth.DeferringCreator = (*dir)(nil)

func (d *dir) Key() string { return key(d.table, d.path, true) }

// Name implements synth.IDKeyed, for the directory that is the table.
func (d *dir) Name() string { return d.table.Name }

// PolicyPath implements synth.PathMapper: the policy knows a row by its key, whatever escapes its name has.
func (d *dir) PolicyPath(name string) string {
	if name == controlName && d.path == "" {
		return "kv/" + d.table.Name + "/" + controlName
	}
	return policyPath(d.table, d.path, name)
}

func policyPath(t client.Descriptor, dir, name string) string {
	return rowname.Path(t.Name, join(dir, segmentOf(name)))
}

func (d *dir) Attr(ctx context.Context) (synth.Attr, error) {
	if d.path == "" {
		// Attributes of the descriptor; that the table still is there the row operations tell.
		t, err := current(ctx, d.store, d.table)
		a := synth.Attr{IsDir: true, Mode: t.Mode, UID: t.UID, GID: t.GID, ModTime: t.Created}
		if s, ok := d.store.(tableLeaser); ok {
			a.Until = s.UnchangedUntil(t)
		}
		return a, err
	}
	return d.sight.attr(ctx, d.store, d.table, d.path, true)
}

// A sight is what is known of a row or directory: what a look-up has just found, and what was seen last.
type sight struct{ found, last atomic.Pointer[client.KVRow] }

// attr uses what a look-up found for the Attr that follows it at once; later ones ask the store. Something that was removed since looks as
// it did last, as a removed file that is open does elsewhere. An error would be worse than useless: the kernel asks for attributes at the end
// of open(2), and when that fails because another has removed the row that this very open made, it opens, and makes, once more.
func (g *sight) attr(ctx context.Context, s Store, t client.Descriptor, path string, isDir bool) (synth.Attr, error) {
	r := g.found.Swap(nil)
	if r == nil {
		var err error
		if isDir { // it may have the table's permissions
			if t, err = current(ctx, s, t); err != nil {
				return synth.Attr{}, err
			}
		}
		now, err := s.Stat(ctx, t, path)
		r = &now
		if err != nil && dc.KindOf(err) == dc.NotFound || err == nil && now.Dir != isDir {
			if r = g.last.Load(); r == nil {
				return synth.Attr{}, dc.Errorf(dc.Stale, "kv.stat", t.Name+"/"+path,
					"it was removed after it was looked up")
			}
		} else if err != nil {
			return synth.Attr{}, err
		}
	}
	g.last.Store(r)
	return synth.Attr{IsDir: r.Dir, Mode: r.Mode, Size: r.Size, UID: r.UID, GID: r.GID, ModTime: r.ModTime}, nil
}

func (d *dir) node(path string, r client.KVRow) synth.Node {
	if r.Dir {
		found := &dir{store: d.store, open: d.open, table: d.table, path: path}
		found.sight.found.Store(&r)
		return found
	}
	found := &row{store: d.store, open: d.open, table: d.table, path: path}
	found.sight.found.Store(&r)
	return found
}

func (d *dir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	t, err := current(ctx, d.store, d.table)
	if err != nil {
		return nil, err
	}
	if name == controlName && d.path == "" {
		return control(d.store, d.open, t), nil
	}
	path := join(d.path, segmentOf(name))
	r, err := d.store.Stat(client.WithShortLease(ctx), t, path)
	if err != nil {
		return nil, err
	}
	return d.node(path, r), nil
}

func (d *dir) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	rows, err := d.store.List(ctx, d.table, d.path, segmentOf(after), min(limit, dc.MaxScanPage))
	if err != nil {
		return nil, err
	}
	out := make([]synth.DirEntry, len(rows))
	for i, r := range rows {
		out[i] = synth.DirEntry{Name: nameOf(r.Key), IsDir: r.Dir, Key: key(d.table, join(d.path, r.Key), r.Dir)}
	}
	return out, nil
}

func (d *dir) Create(ctx context.Context, name string, flags, mode uint32) (synth.Node, synth.Handle, error) {
	if name == controlName && d.path == "" {
		return nil, nil, dc.Errorf(dc.Exists, "kv.create", name, "the name .dc is reserved for control files")
	}
	return d.createRow(ctx, join(d.path, segmentOf(name)), flags, mode)
}

// Mknod implements synth.Mknoder.
func (d *dir) Mknod(ctx context.Context, name string, mode uint32) (synth.Node, error) {
	n, h, err := d.Create(ctx, name, unix.O_RDONLY|unix.O_EXCL, mode)
	if err != nil {
		return nil, err
	}
	h.Release()
	n.(*row).creator.Take(ctx) // no open follows, so the caller's next stat must ask the store
	return n, nil
}

// KeyToCreate implements synth.DeferringCreator. In a sticky directory the kernel judges the owner that the answer to
// CREATE names (fs.protected_regular), and that may be another user who has made the row a moment before.
func (d *dir) KeyToCreate(ctx context.Context, name string) string {
	t, err := current(ctx, d.store, d.table)
	mode := t.Mode
	if r := d.sight.last.Load(); r != nil {
		mode = r.Mode
	}
	if err != nil || mode&unix.S_ISVTX != 0 {
		return ""
	}
	return key(d.table, join(d.path, segmentOf(name)), false)
}

func (d *dir) Mkdir(ctx context.Context, name string, mode uint32) (synth.Node, error) {
	path := join(d.path, segmentOf(name))
	ctx, t, err := d.byPath(ctx)
	if err != nil {
		return nil, err
	}
	r, err := d.store.Mkdir(ctx, t, path, mode)
	if err != nil {
		return nil, err
	}
	return d.node(path, r), nil
}

func (d *dir) Unlink(ctx context.Context, name string) error {
	path := join(d.path, segmentOf(name))
	if original, ok := d.open.backups.onlyCopy(ctx, rowID{d.table.ID, path}); ok {
		ctx, t, err := d.byPath(ctx)
		if err != nil {
			return err
		}
		return d.store.Rename(ctx, t, path, original, true)
	}
	return d.remove(ctx, path, false)
}

func (d *dir) remove(ctx context.Context, path string, isDir bool) error {
	ctx, t, err := d.byPath(ctx)
	if err != nil {
		return err
	}
	return d.store.Remove(d.open.removers.with(ctx, t.ID), t, path, isDir)
}

func (d *dir) Rmdir(ctx context.Context, name string) error {
	if name == controlName && d.path == "" {
		return dc.Errorf(dc.Denied, "kv.remove", name,
			"the control directory cannot be removed; it belongs to the table")
	}
	return d.remove(ctx, join(d.path, segmentOf(name)), true)
}

func (d *dir) Rename(ctx context.Context, name string, newDir synth.Node, newName string, flags uint32) error {
	to, ok := newDir.(*dir)
	if !ok || to.table.ID != d.table.ID {
		return &dc.Error{Op: "kv.rename", Path: name, Kind: dc.CrossDevice, Err: errOtherTable}
	}
	if flags&^unix.RENAME_NOREPLACE != 0 {
		return dc.Errorf(dc.Invalid, "kv.rename", name, "RENAME_NOREPLACE is the only rename flag supported here")
	}
	return d.rename(ctx, join(d.path, segmentOf(name)), join(to.path, segmentOf(newName)), flags != 0)
}

var errOtherTable = fmt.Errorf("rows can only be renamed inside their table; copy the row and remove the original")

func (d *dir) SetAttr(ctx context.Context, mode, uid, gid *uint32, mtime *time.Time) error {
	if d.path == "" {
		if mode == nil && uid == nil && gid == nil {
			return nil // touch of a table
		}
		return d.setTablePerm(ctx, mode, uid, gid)
	}
	return d.setDirAttr(ctx, mode, uid, gid, mtime)
}
