package client

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
)

// A BlockStore is this node's own block store.
type BlockStore interface {
	NewID() file.BlockID
	PutOwn(id file.BlockID, ino file.Ino, data []byte, sums file.Sums) error
	Read(id file.BlockID, off int64, dst []byte) (int, error)
	ReadAhead(id file.BlockID, off, n int64)
	Sync() error
}

// DataConfig says where file content is kept.
type DataConfig struct {
	// Store is this node's store. It gives ids to the blocks that this node writes, and takes one replica of each.
	Store BlockStore
	// Nodes gives the nodes whose stores take blocks, in any order, this one among them. Default: those that hold the data group.
	Nodes func() []dc.NodeID
	// Domain tells what a node fails together with. A block's nodes share zones, and racks in a zone, as little as those that answer allow. Default: nothing.
	Domain func(dc.NodeID) (zone, rack string)
	// Clock is the time since some moment, that runs also while the machine sleeps. Default: since it was started. For tests.
	Clock func() time.Duration
	// Worker says that this node is a worker. It needs no Store, and reads blocks as the principal of ctx.
	Worker bool
	// SyncDisks, if set, does the work of [Data.SyncDisks].
	SyncDisks func(ctx context.Context, top file.Ino) error
}

// Data is the client of /dc/data: metadata on the leaders of the data groups, blocks on the nodes. Close waits for writes to slow replicas.
// Methods take the principal from ctx and return *dc.Error.
type Data struct {
	c       *Client
	cfg     DataConfig
	session uint64
	suspect suspects
	peers   peerCaches
	chains  latency
	hedges  hedges
	moved   movedBlocks
	bad     badCopies
	located badCopies // blocks that locateLater has asked about
	locks   fileLocks
	keeper  atomic.Pointer[file.Keeper]
	holder  atomic.Pointer[file.ClaimHolder]
	overlay atomic.Pointer[Overlay]
	written atomic.Uint64 // counts a worker's blocks
	groups  [file.MaxGroups]dataGroup
	places  slotPlaces
	linked  atomic.Int64 // files that tallies remember
	stops   atomic.Int64 // what they have left to count
	// leaders is for what leaders ask of each other. They do so in the middle of requests of c, whose window may be full until those are answered.
	leaders *Client

	movedDirs chan file.Ino
	verdicts  verdicts
	readLoad  readLoad

	mu     sync.Mutex
	number uint64          // of the last open
	making map[uint64]bool // numbers of creations under way, whose inodes are not known yet
	open   map[file.Ino]int

	reported atomic.Bool // the last report was of nothing, so that no other is needed
	writes   background

	resuming     sync.WaitGroup // see Resume
	stopResuming context.CancelFunc
}

// NewData makes the client of /dc/data on top of c.
func NewData(c *Client, cfg DataConfig) *Data {
	if cfg.Clock == nil {
		cfg.Clock = BootTime
	}
	d := &Data{c: c, cfg: cfg, session: randomID(), open: map[file.Ino]int{}, making: map[uint64]bool{}}
	d.leaders = New(c.cfg)
	d.movedDirs = make(chan file.Ino, file.MaxMovedDirs)
	for i := range d.groups {
		d.groups[i].init(d, i)
	}
	d.locks.d, d.locks.lost = d, map[file.Ino]bool{}
	d.reported.Store(true)
	d.stopResuming = func() {}
	return d
}

// Close gives up this node's locks and leases and waits until writes that nobody waits for any more have ended; each is bounded by a few seconds.
func (d *Data) Close() {
	d.stopResuming()
	d.resuming.Wait()
	d.locks.close()
	var closing sync.WaitGroup
	for i := range d.groups {
		closing.Go(d.groups[i].leases.Close)
	}
	closing.Wait()
	d.writes.Wait()
}

// now is the time that a change carries.
func (d *Data) now() int64 { return time.Now().UnixNano() }

// A dataCall is one attempt of a read, a dataChange one of a mutation.
type (
	dataCall   func(context.Context, dcpb.DataClient, *dcpb.Header) error
	dataChange func(context.Context, dcpb.DataClient, *dcpb.Header) (*dcpb.DataAttrReply, error)
)

// query runs a read on the leader of ino's group.
func (d *Data) query(ctx context.Context, ino file.Ino, call dataCall) error {
	return d.follow(ctx, ino, func(ctx context.Context, g *dataGroup) error { return g.query(ctx, call) })
}

// ask is query for an answer that may be kept: in that cache, by that ticket.
func (d *Data) ask(ctx context.Context, ino file.Ino, call dataCall) (cache *holder.Cache, t holder.Ticket, err error) {
	err = d.follow(ctx, ino, func(ctx context.Context, g *dataGroup) error {
		cache, t = g.cache, g.cache.Ask(ino)
		if d.overlayOf(ino) != nil && ctx.Value(forChildren{}) == nil {
			t = holder.Ticket{} // the leader then recalls it
		}
		return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
			h.Hold = t.Hold()
			return call(ctx, s, h)
		})
	})
	return cache, t, err
}

// change runs a mutation about inos on the leader of the first one's group and gives what it answers with. The caller ends own, whatever the error.
// Of inodes in other groups this node hears as any other does.
func (d *Data) change(ctx context.Context, inos []file.Ino, call dataChange) (own *holder.Change, out *dcpb.DataAttrReply, err error) {
	if file.DiskToken(dc.FenceOf(ctx), inos[0]) != 0 { // it is no lock's token, and a commit carries it itself
		ctx = dc.WithFence(ctx, dc.Fence{})
	}
	err = d.follow(ctx, inos[0], func(ctx context.Context, g *dataGroup) error {
		if own != nil {
			own.End(nil, dc.WrongEpoch, nil)
		}
		own = g.cache.Begin(inos...)
		d.tell(func(k file.Keeper) { k.Changing(ctx, own.Inos) })
		id, err := g.find(ctx)
		if err != nil {
			return err
		}
		hold := own.Hold()
		return d.c.Mutate(ctx, id, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			ctx, cancel, err := whileLocked(ctx)
			if err != nil {
				return err
			}
			defer cancel()
			if ctx, cancel, err = whileLeased(ctx); err != nil {
				return err
			}
			defer cancel()
			h.Hold = hold
			out, err = call(ctx, dcpb.NewDataClient(cc), h)
			return err
		})
	})
	return own, out, err
}

// whileLeased bounds one attempt of a task's change by the task's lease.
func whileLeased(ctx context.Context) (context.Context, context.CancelFunc, error) {
	var left time.Duration
	var err error
	if author := file.AuthorOf(ctx); author != nil {
		left, err = author.Lease()
	}
	if left == 0 {
		return ctx, func() {}, err
	}
	ctx, cancel := context.WithTimeout(ctx, left)
	return ctx, cancel, nil
}

// Lookup finds what a name in a directory names. Like Stat, Open, List and Readlink it answers from memory under a lease, then
// without a check of permissions: the kernel has made it.
func (d *Data) Lookup(ctx context.Context, dir file.Ino, name string) (file.Attr, error) {
	for left := lookAgain; ; left-- {
		a, err := d.lookup(ctx, dir, name)
		if err != nil || !holder.Bare(a) {
			return a, err
		}
		a, err = d.Stat(ctx, a.Ino, 0)
		if lost := dc.KindOf(err) == dc.Stale || err == nil && a.Nlink == 0; !lost || left == 0 {
			return a, err
		}
	}
}

// lookAgain is how often a name is looked up anew whose inode has lost it before its group was asked.
const lookAgain = 8

func (d *Data) lookup(ctx context.Context, dir file.Ino, name string) (file.Attr, error) {
	if o := d.overlayOf(dir); o != nil {
		if ino, held, err := o.Lookup(ctx, dir, name); held {
			return file.Attr{Ino: ino}, err
		}
	}
	if a, absent, known := d.cacheOf(dir).Lookup(dir, name); absent {
		return a, dc.Errorf(dc.NotFound, "lookup", name, "")
	} else if known {
		return a, nil
	}
	var out *dcpb.DataAttrReply
	cache, t, err := d.ask(ctx, dir, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Lookup(ctx, &dcpb.DataLookupRequest{Header: h, Parent: uint64(dir), Name: []byte(name)})
		return err
	})
	if err != nil {
		return file.Attr{}, err
	}
	if out.Absent {
		cache.Found(t, out.Grant, dir, name, nil)
		return file.Attr{}, dc.Errorf(dc.NotFound, "lookup", name, "")
	}
	a := out.Attr.FileAttr()
	cache.Found(t, out.Grant, dir, name, &a)
	return a, nil
}

// Stat reads the attributes of an inode; dc.Stale if it is gone. If access is not 0, it checks those bits of access(2) first.
func (d *Data) Stat(ctx context.Context, ino file.Ino, access uint32) (file.Attr, error) {
	if o := d.overlayOf(ino); o != nil {
		if a, held, err := o.Stat(ctx, ino, access); held {
			return a, err
		}
	}
	if access == 0 {
		if a, known := d.cacheOf(ino).Stat(ino); known {
			return a, nil
		}
	}
	var out *dcpb.DataAttrReply
	cache, t, err := d.ask(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Stat(ctx, &dcpb.DataStatRequest{Header: h, Ino: uint64(ino), Access: access})
		return err
	})
	if err != nil {
		return file.Attr{}, err
	}
	a := out.Attr.FileAttr()
	cache.Heard(t, out.Grant, a, nil)
	return a, nil
}

// List reads up to limit entries of a directory whose names come after a name ("" for the start); fewer than limit are the last.
func (d *Data) List(ctx context.Context, dir file.Ino, after string, limit int) ([]file.Entry, error) {
	page, err := d.listOverlaid(ctx, dir, after, limit)
	if err != nil || !slices.ContainsFunc(page, func(e file.Entry) bool { return holder.Bare(e.Attr) }) {
		return page, err
	}
	if err := d.complete(ctx, dir, page); err != nil {
		return nil, err
	}
	full, last := len(page) == limit, page[len(page)-1].Name
	if page = slices.DeleteFunc(page, func(e file.Entry) bool { return holder.Bare(e.Attr) }); !full || len(page) == limit {
		return page, nil
	}
	rest, err := d.List(ctx, dir, last, limit-len(page))
	return append(page, rest...), err
}

// statsAtOnce is how many inodes of a page other groups are asked about at a time.
const statsAtOnce = 16

// complete asks for the attributes that a page lacks. An entry that is gone by now stays bare.
func (d *Data) complete(ctx context.Context, dir file.Ino, page []file.Entry) error {
	var g errgroup.Group
	g.SetLimit(statsAtOnce)
	for i, e := range page {
		if !holder.Bare(e.Attr) {
			continue
		}
		g.Go(func() (err error) {
			if page[i].Attr, err = d.Stat(ctx, e.Attr.Ino, 0); dc.KindOf(err) == dc.Stale {
				page[i].Attr, err = d.Lookup(ctx, dir, e.Name)
			}
			if dc.KindOf(err) == dc.NotFound || dc.KindOf(err) == dc.Stale {
				return nil
			}
			return err
		})
	}
	return g.Wait()
}

func (d *Data) list(ctx context.Context, dir file.Ino, after string, limit int) ([]file.Entry, error) {
	if page, known := d.cacheOf(dir).List(dir, after, limit); known {
		return page, nil
	}
	var out *dcpb.DataListReply
	cache, t, err := d.ask(ctx, dir, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.List(ctx, &dcpb.DataListRequest{Header: h, Ino: uint64(dir), After: []byte(after), Limit: uint32(limit)})
		return err
	})
	if err != nil {
		return nil, err
	}
	entries := make([]file.Entry, 0, len(out.Entries))
	for _, e := range out.Entries {
		entries = append(entries, file.Entry{Name: string(e.Name), Attr: e.Attr.FileAttr()})
	}
	cache.Listed(t, out.Grant, dir, after, entries, len(entries) < limit)
	return entries, nil
}

// Readlink reads a symbolic link.
func (d *Data) Readlink(ctx context.Context, ino file.Ino) ([]byte, error) {
	if target, known := d.cacheOf(ino).Readlink(ino); known {
		return target, nil
	}
	var out *dcpb.DataReadlinkReply
	cache, t, err := d.ask(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Readlink(ctx, &dcpb.DataStatRequest{Header: h, Ino: uint64(ino)})
		return err
	})
	if err != nil {
		return nil, err
	}
	cache.HeardTarget(t, out.Grant, ino, out.Target)
	return out.Target, nil
}

// Make creates a file, directory, symbolic link (with a target) or device; mode has the type bits. Without exclusive a file that exists is
// the answer, with existed true. With open the file counts as opened (see [Data.Open]).
func (d *Data) Make(ctx context.Context, m file.Make) (a file.Attr, existed bool, err error) {
	q := &dcpb.DataMakeRequest{
		Parent: uint64(m.Dir), Name: []byte(m.Name), Mode: m.Mode, Rdev: m.Rdev, Target: m.Target, Exclusive: m.Exclusive, Now: d.now(),
		FullMode: m.FullMode, Nameless: m.Nameless, Linkable: m.Linkable, Claim: uint32(m.Claim),
		ImageUid: m.Image.UID, ImageGid: m.Image.GID, Disk: m.Disk,
	}
	if f := m.Fill; f != nil {
		q.Fill = &dcpb.DataFill{Data: f.Data, Mtime: f.Mtime, XattrName: f.XattrName, XattrValue: f.XattrValue}
	}
	group := &d.groups[d.GroupOfInode(m.Dir)]
	generation := group.cache.Generation()
	if m.Open {
		q.Session, q.Opened = d.session, d.beginMake()
		defer d.endMake(q.Opened)
	}
	own, out, err := d.change(ctx, []file.Ino{m.Dir}, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		q.Header = h
		return s.Make(ctx, q)
	})
	if err != nil {
		own.End(nil, err, nil)
		return file.Attr{}, false, err
	}
	if m.Open {
		d.nextOpen(file.Ino(out.Attr.Ino))
	}
	if own.Cache == group.cache {
		group.leases.Granted(generation, file.Ino(out.Attr.Ino), m.Claim, out.ClaimSerial)
	}
	if m.Nameless {
		own.End(out, nil, nil)
	} else {
		own.End(out, nil, nil, holder.Name{Dir: m.Dir, Name: m.Name, Ino: file.Ino(out.Attr.Ino)})
	}
	if a = out.Attr.FileAttr(); a.IsDir() && !out.Existed {
		own.Cache.MadeDir(a)
	}
	if m.Open && out.Existed && d.cacheOf(a.Ino) != own.Cache { // its own group must know that it is open
		defer d.Closed(a.Ino)
		if _, err := d.Open(ctx, a.Ino, 0); err != nil {
			return file.Attr{}, false, err
		}
	}
	return a, out.Existed, nil
}

// Link gives a file another name.
func (d *Data) Link(ctx context.Context, ino, dir file.Ino, name string) (file.Attr, error) {
	q := &dcpb.DataLinkRequest{Ino: uint64(ino), Parent: uint64(dir), Name: []byte(name), Now: d.now()}
	own, out, err := d.change(ctx, []file.Ino{dir, ino}, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		q.Header = h
		return s.Link(ctx, q)
	})
	own.End(out, err, nil, holder.Name{Dir: dir, Name: name, Ino: ino})
	return out.GetAttr().FileAttr(), err
}

// Unlink removes a name, or with rmdir an empty directory. gone is the inode whose last name it was, or 0.
func (d *Data) Unlink(ctx context.Context, dir file.Ino, name string, rmdir bool) (gone file.Ino, err error) {
	return d.remove(ctx, dcpb.DataClient.Unlink, []file.Ino{dir, d.cacheOf(dir).Named(dir, name)}, dir, name, rmdir)
}

// RemoveTree removes a name of any kind; what is below it the leader removes afterwards, as far as the caller may. gone is as of [Data.Unlink].
func (d *Data) RemoveTree(ctx context.Context, dir file.Ino, name string) (gone file.Ino, err error) {
	inos := []file.Ino{dir}
	if top, err := d.lookup(ctx, dir, name); err == nil { // its group is asked: only that can look into it, and refuse at once
		inos = []file.Ino{top.Ino, dir}
	}
	return d.remove(ctx, dcpb.DataClient.RemoveTree, inos, dir, name, false)
}

// A removal is a call that takes a name away.
type removal func(dcpb.DataClient, context.Context, *dcpb.DataUnlinkRequest, ...grpc.CallOption) (*dcpb.DataAttrReply, error)

func (d *Data) remove(ctx context.Context, call removal, inos []file.Ino, dir file.Ino, name string, rmdir bool) (gone file.Ino, err error) {
	q := &dcpb.DataUnlinkRequest{Parent: uint64(dir), Name: []byte(name), Dir: rmdir, Now: d.now()}
	q.Discard = dcpb.NewDataDiscard(file.DiscardOf(ctx))
	own, out, err := d.change(ctx, inos, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		q.Header = h
		return call(s, ctx, q)
	})
	own.End(out, err, nil, holder.Name{Dir: dir, Name: name, Ino: 0})
	return file.Ino(out.GetGone()), err
}

// Rename moves a name; flags are renameat2(2)'s. gone is the inode that was replaced, if that was its last name, or 0.
func (d *Data) Rename(ctx context.Context, dir file.Ino, name string, newDir file.Ino, newName string, flags uint32) (gone file.Ino, err error) {
	q := &dcpb.DataRenameRequest{
		Parent: uint64(dir), Name: []byte(name), NewParent: uint64(newDir), NewName: []byte(newName), Flags: flags, Now: d.now(),
		Discard: dcpb.NewDataDiscard(file.DiscardOf(ctx)),
	}
	moved, replaced := d.cacheOf(dir).Named(dir, name), d.cacheOf(newDir).Named(newDir, newName)
	inos := []file.Ino{dir, newDir, moved, replaced}
	if d.GroupOfInode(newDir) < d.GroupOfInode(dir) { // renames in both directions take turns in one group, and do not refuse each other in two
		inos[0], inos[1] = newDir, dir
	}
	own, out, err := d.change(ctx, inos, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		q.Header = h
		return s.Rename(ctx, q)
	})
	own.End(out, err, nil, own.Cache.Moves(q, file.Ino(out.GetAttr().GetIno()), replaced)...)
	return file.Ino(out.GetGone()), err
}

// SetAttr changes attributes and gives them as they are then.
func (d *Data) SetAttr(ctx context.Context, ino file.Ino, a file.SetAttr) (file.Attr, error) {
	q := &dcpb.DataSetAttrRequest{
		Ino: uint64(ino), Mode: a.Mode, Uid: a.UID, Gid: a.GID, Size: a.Size, Atime: a.Atime, Mtime: a.Mtime, TimesNow: a.Now, Open: a.Open, Now: d.now(),
		ImageUid: a.ImageUID, ImageGid: a.ImageGID,
	}
	own, out, err := d.change(ctx, []file.Ino{ino}, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		q.Header = h
		return s.SetAttr(ctx, q)
	})
	own.End(out, err, nil)
	return out.GetAttr().FileAttr(), err
}

// Xattr reads an extended attribute; dc.NoAttr if there is none.
func (d *Data) Xattr(ctx context.Context, ino file.Ino, name string) ([]byte, error) {
	var out *dcpb.DataXattrReply
	err := d.query(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.GetXattr(ctx, &dcpb.DataXattrRequest{Header: h, Ino: uint64(ino), Name: []byte(name)})
		return err
	})
	return out.GetValue(), err
}

// Xattrs lists the names of extended attributes.
func (d *Data) Xattrs(ctx context.Context, ino file.Ino) ([]string, error) {
	var out *dcpb.DataListXattrReply
	err := d.query(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.ListXattr(ctx, &dcpb.DataStatRequest{Header: h, Ino: uint64(ino)})
		return err
	})
	return out.GetNames(), err
}

// SetXattr sets an extended attribute; flags are setxattr(2)'s.
func (d *Data) SetXattr(ctx context.Context, ino file.Ino, name string, value []byte, flags uint32) error {
	own, out, err := d.change(ctx, []file.Ino{ino}, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		return s.SetXattr(ctx, &dcpb.DataSetXattrRequest{Header: h, Ino: uint64(ino), Name: []byte(name), Value: value, Flags: flags})
	})
	own.End(out, err, nil)
	return err
}

// RemoveXattr removes an extended attribute.
func (d *Data) RemoveXattr(ctx context.Context, ino file.Ino, name string) error {
	own, out, err := d.change(ctx, []file.Ino{ino}, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		return s.RemoveXattr(ctx, &dcpb.DataXattrRequest{Header: h, Ino: uint64(ino), Name: []byte(name)})
	})
	own.End(out, err, nil)
	return err
}
