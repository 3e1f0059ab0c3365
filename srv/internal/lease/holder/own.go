package holder

import (
	"slices"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A Change is a change of this node that is under way: meanwhile the cache does not answer about its inodes.
type Change struct {
	Cache *Cache
	conn  uint64
	seq   uint64 // of the cache when it began
	Inos  []file.Ino
}

// Begin begins a change about inos; 0, repetitions and, but for the first, those of other groups do not count. End must follow.
func (c *Cache) Begin(inos ...file.Ino) *Change {
	c.used.Store(int64(c.now()))
	c.mu.Lock()
	defer c.mu.Unlock()
	o := &Change{Cache: c, conn: c.conn}
	c.seq++
	for _, ino := range inos {
		if ino == 0 || o.has(ino) || len(o.Inos) > 0 && c.apart(ino) {
			continue
		}
		o.Inos = append(o.Inos, ino)
		c.loseLocked(ino)
		b := c.busy[ino]
		if b == nil {
			b = &busyFile{}
			c.busy[ino] = b
		}
		b.changes++
		b.overlapped = b.overlapped || b.changes > 1
	}
	o.seq = c.seq
	return o
}

func (o *Change) has(ino file.Ino) bool {
	return slices.Contains(o.Inos, ino)
}

// Hold is what the request says.
func (o *Change) Hold() *dcpb.Hold {
	if o.conn == 0 {
		return nil
	}
	return &dcpb.Hold{Connection: o.conn, Own: dc.ConvertIDs[uint64](o.Inos)}
}

// Named gives what a name is known to name; 0 if that is not known.
func (c *Cache) Named(dir file.Ino, name string) file.Ino {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.files[dir]; d != nil {
		return d.names[name]
	}
	return 0
}

// Moves gives what a rename, whose reply names moved, does to names. With RENAME_EXCHANGE what was replaced must be known, or the old name is not.
func (c *Cache) Moves(q *dcpb.DataRenameRequest, moved, replaced file.Ino) []Name {
	from, to := Name{Dir: file.Ino(q.Parent), Name: string(q.Name)}, Name{Dir: file.Ino(q.NewParent), Name: string(q.NewName), Ino: moved}
	switch {
	case q.Flags&unix.RENAME_EXCHANGE != 0:
		from.Ino = replaced
		from.unknown = replaced == 0 || from.Dir != to.Dir // that the other directory has changed meanwhile would not be heard of this one
	case from.Dir == to.Dir && from.Name == to.Name:
		return nil
	case q.Flags&unix.RENAME_WHITEOUT != 0:
		from.unknown = true // the reply does not name the whiteout
	case q.Discard.GetRestoring():
		from.unknown = true // what was replaced may have gone to that directory
	}
	to.unknown = moved == 0
	return []Name{from, to}
}

// A Name is what a change does to a name; ino 0: it goes.
type Name struct {
	Dir     file.Ino
	Name    string
	Ino     file.Ino
	unknown bool // what it names now is not known
}

// End takes in the outcome: out is the reply, names what it did to names. update, if set, makes of the content that the first inode had what it has now; it is called, under the
// lock, if nothing else happened to it. An unknown outcome makes all leases worthless: the change may still come.
func (o *Change) End(out *dcpb.DataAttrReply, err error, update func(*file.Content) *file.Content, names ...Name) {
	c := o.Cache
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seq++
	if err != nil && unknownOutcome(err) {
		if c.conn != 0 && c.conn == o.conn {
			c.conn = 0
			c.until.Store(0)
			c.resetLocked()
			c.want()
		}
		o.leaveLocked()
		return
	}
	if err == nil && c.conn == o.conn && o.conn != 0 {
		before := o.contentLocked()
		o.freshLocked(out)
		for _, n := range names {
			o.nameLocked(n)
		}
		if update != nil && before != nil {
			o.updateLocked(update(before))
		}
		c.trimLocked()
	}
	o.leaveLocked()
}

// contentLocked gives the content of the first inode as it was before the change, if that is known.
func (o *Change) contentLocked() *file.Content {
	f := o.Cache.files[o.Inos[0]]
	switch {
	case f == nil || f.attr == nil:
		return nil
	case f.content == nil && f.attr.Size == 0 && f.attr.Allocated == 0:
		return &file.Content{Attr: *f.attr, To: unlimitedOffset}
	}
	return f.content
}

// updateLocked keeps content as that of the first inode, if it is known to be of the version that it has now.
func (o *Change) updateLocked(content *file.Content) {
	c := o.Cache
	b, f := c.busy[o.Inos[0]], c.files[o.Inos[0]]
	if content == nil || f == nil || f.attr == nil || b.overlapped || b.revoked || b.unknown || content.Attr.Version != f.attr.Version {
		return
	}
	c.setContentLocked(f, content)
}

// unknownOutcome tells whether a change that failed so may have been made, or may be yet.
func unknownOutcome(err error) bool {
	switch dc.KindOf(err) {
	case dc.Unavailable, dc.Interrupted, dc.Internal, dc.NotLeader, dc.Again, dc.Busy:
		return true
	}
	return false
}

// freshLocked takes in the attributes that the reply brings.
func (o *Change) freshLocked(out *dcpb.DataAttrReply) {
	c := o.Cache
	granted := map[file.Ino]bool{}
	if out.GetGrant().GetConnection() == o.conn {
		for _, a := range out.Fresh {
			granted[file.Ino(a.Ino)] = true
		}
		for _, ino := range out.Grant.Refused {
			delete(granted, file.Ino(ino))
		}
		for _, m := range out.Fresh {
			a := m.FileAttr()
			b := c.busy[a.Ino]
			switch {
			case !granted[a.Ino]:
			case b == nil && (c.lost[a.Ino] != 0 || o.seq < c.floor): // of an inode that was not thought of, which may have changed again
			case b == nil:
				c.setAttrLocked(a)
			case !b.revoked && o.has(a.Ino):
				c.setAttrLocked(a)
			}
		}
	}
	for _, ino := range o.Inos {
		if !granted[ino] {
			c.busy[ino].unknown = true
		}
	}
}

// nameLocked takes in what the change did to a name.
func (o *Change) nameLocked(n Name) {
	c := o.Cache
	b, d := c.busy[n.Dir], c.files[n.Dir]
	if d == nil || b == nil || b.revoked {
		return
	}
	if b.overlapped || n.unknown {
		if _, known := d.names[n.Name]; known {
			delete(d.names, n.Name)
			c.names--
		}
		d.listed, d.upTo, d.sorted = false, "", nil
		return
	}
	c.setNameLocked(d, n.Name, n.Ino)
}

// leaveLocked ends the time in which the cache does not answer.
func (o *Change) leaveLocked() {
	c := o.Cache
	for _, ino := range o.Inos {
		c.loseLocked(ino)
		b := c.busy[ino]
		if b.changes--; b.changes > 0 {
			continue
		}
		delete(c.busy, ino)
		f := c.files[ino]
		switch {
		case f == nil:
		case b.revoked:
			c.dropLocked(f)
		case b.unknown:
			f.attr = nil
			c.setContentLocked(f, nil)
		}
	}
}
