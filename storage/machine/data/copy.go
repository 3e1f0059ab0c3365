package data

import (
	"bytes"
	"iter"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// rowOverheadBytes estimates what a row takes in memory or in a message besides its key and value.
const rowOverheadBytes = 16

// CopiedRows gives all rows of an inode, with those of its blocks, and their size. It stops beyond limitBytes.
func CopiedRows(rd storage.Reader, in *command.DataInode, limitBytes int) (rows []*command.DataRow, size int) {
	add := func(k, v []byte) {
		rows, size = append(rows, &command.DataRow{Key: k, Value: v}), size+len(k)+len(v)+rowOverheadBytes
	}
	scan := func(kind byte, hasSome bool) {
		if !hasSome {
			return
		}
		for k, v := range rd.Scan(prefix(inoKey(kind, inoOf(in), 0))) {
			if add(bytes.Clone(k), bytes.Clone(v)); size > limitBytes {
				return
			}
		}
	}
	scan(kindExtent, in.Extents > 0)
	for _, e := range rows {
		k := blockKey(loadExtent(e.Key, e.Value).block)
		if v, ok := rd.Get(k); ok {
			add(k, v)
		}
	}
	scan(kindDentry, isDir(in))
	scan(kindLink, !isDir(in) && in.Nlink > 1)
	scan(kindXattr, in.XattrBytes > 0)
	add(inodeKey(inoOf(in)), encode(in))
	return rows, size
}

// A Copy holds the rows of delegated inodes in a node's memory, and applies commands to them by the machine's own
// rules. As a [storage.Reader] it must be asked only about inodes that it has. It is not safe for concurrent use.
type Copy struct {
	inodes  map[file.Ino]*copiedInode
	blocks  map[string][]byte // only their nodes are used; the counts are not kept right
	bytes   int
	written int
}

type copiedInode struct {
	row  []byte
	bare *command.DataInode // row, decoded when it is needed
	rest []*command.DataRow // by key
}

// An Outcome is what a command did to a [Copy].
type Outcome struct {
	Result  *command.DataResult
	Touched []file.Ino
	Rows    int      // how many it wrote
	Lacks   file.Ino // if not 0, nothing was done, because the copy does not have this inode

	TrashDirs uint64 // how many directories it made for the trash
}

// NewCopy makes an empty one.
func NewCopy() *Copy {
	return &Copy{inodes: map[file.Ino]*copiedInode{}, blocks: map[string][]byte{}}
}

// Add takes results of [CopiedRows]. Inodes that the copy has already are left alone, since they may have changed.
func (c *Copy) Add(rows []*command.DataRow) {
	rows = slices.DeleteFunc(rows, func(r *command.DataRow) bool {
		ino, ok := ownerOf(r.Key)
		return ok && c.Has(ino)
	})
	for _, r := range rows {
		c.set(r.Key, r.Value)
	}
}

// Has tells whether the copy has an inode.
func (c *Copy) Has(ino file.Ino) bool { return c.inodes[ino] != nil }

// Inos lists its inodes in order.
func (c *Copy) Inos() []file.Ino { return slices.Sorted(maps.Keys(c.inodes)) }

// Size tells how many inodes it has, and how large their rows are.
func (c *Copy) Size() (inodes, sizeBytes int) { return len(c.inodes), c.bytes }

// Bare gives an inode as [Bare] does. The caller must not change it.
func (c *Copy) Bare(ino file.Ino) *command.DataInode {
	n := c.inodes[ino]
	if n.bare == nil {
		in, _ := loadInode(c, ino)
		n.bare = Bare(in)
	}
	return n.bare
}

// Named gives the inode of a name, or 0.
func (c *Copy) Named(dir file.Ino, name string) file.Ino {
	d, _ := loadDentry(c, dir, []byte(name))
	return file.Ino(d.GetIno())
}

// Entries yields the entries of a directory after a name, without reading their inodes.
func Entries(rd storage.Reader, dir file.Ino, from string) iter.Seq2[string, *command.DataDentry] {
	return func(yield func(string, *command.DataDentry) bool) {
		p := inoKey(kindDentry, dir, 0)
		for k, v := range rd.Scan(after(p, dentryKey(dir, []byte(from)))) {
			d := &command.DataDentry{}
			if decode("directory entry", v, d); !yield(string(k[len(p):]), d) {
				return
			}
		}
	}
}

// Placed notes on which nodes a block has been stored.
func (c *Copy) Placed(l *command.DataLocation) {
	c.set(blockKey(l.Block), encode(&command.DataBlock{Size: l.Size, Nodes: l.Nodes}))
}

// Apply executes a command that is [Deferrable], as a batch will. Those read all their inodes before they write.
func (c *Copy) Apply(change *command.DataCommand) (out Outcome, err error) {
	defer func() {
		if r := recover(); r != nil {
			lack, ok := r.(*Lack)
			if !ok || c.written > 0 {
				panic(r)
			}
			out.Lacks = lack.Ino
		}
	}()
	c.written = 0
	o := &operation{tx: copyTx{c: c}, version: WritebackVersion, who: change.Caller, now: change.Now, holds: c.Has}
	res, err := o.whole(change)
	return Outcome{Result: res, Touched: o.touched, Rows: c.written, TrashDirs: o.trashSeq - change.TrashSeq}, err
}

// Fragmented tells whether a file has too many extents to be delegated: one command could not truncate it.
func Fragmented(in *command.DataInode) bool { return in.GetExtents() >= rowsPerStep }

// MaxCopiedBytes bounds the rows of the inodes that one request delegates.
const MaxCopiedBytes = 2 * dc.MiB

func (c *Copy) inode(ino file.Ino) *copiedInode {
	n := c.inodes[ino]
	if n == nil {
		panic(&Lack{Ino: ino})
	}
	return n
}

func (n *copiedInode) find(k []byte) (int, bool) {
	return slices.BinarySearchFunc(n.rest, k, func(r *command.DataRow, k []byte) int { return bytes.Compare(r.Key, k) })
}

// Get implements [storage.Reader]. Values are never changed in place, so it does not copy them.
func (c *Copy) Get(k []byte) ([]byte, bool) {
	ino, ok := ownerOf(k)
	if !ok {
		v, ok := c.blocks[string(k)]
		return v, ok
	}
	n := c.inode(ino)
	if k[prefixBytes-1] == kindInode {
		return n.row, true
	}
	if i, ok := n.find(k); ok {
		return n.rest[i].Value, true
	}
	return nil, false
}

// Scan implements [storage.Reader] for the rows of one kind and inode.
func (c *Copy) Scan(s storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(k, v []byte) bool) {
		n := c.inode(inoIn(s.Start))
		from, _ := n.find(s.Start)
		to, _ := n.find(s.End)
		for i := from; i < to; i++ {
			r := n.rest[i]
			if s.Reverse {
				r = n.rest[from+to-1-i]
			}
			if !yield(r.Key, r.Value) {
				return
			}
		}
	}
}

func (c *Copy) set(k, v []byte) {
	ino, ok := ownerOf(k)
	if !ok {
		if k[prefixBytes-1] == kindBlock {
			c.blocks[string(k)] = v
			c.bytes += len(k) + len(v) + rowOverheadBytes
		}
		return
	}
	n := c.inodes[ino]
	if n == nil {
		n = &copiedInode{}
		c.inodes[ino] = n
	}
	if k[prefixBytes-1] == kindInode {
		c.bytes += len(v) - len(n.row)
		n.row, n.bare = v, nil
		return
	}
	c.delete(k)
	i, _ := n.find(k)
	n.rest = slices.Insert(n.rest, i, &command.DataRow{Key: k, Value: v})
	c.bytes += len(k) + len(v) + rowOverheadBytes
}

// delete keeps the rows of blocks, which inodes that are added later may share.
func (c *Copy) delete(k []byte) {
	ino, ok := ownerOf(k)
	if !ok {
		return
	}
	n := c.inode(ino)
	if i, ok := n.find(k); ok {
		c.bytes -= len(k) + len(n.rest[i].Value) + rowOverheadBytes
		n.rest = slices.Delete(n.rest, i, i+1)
	}
}

// copyTx is as much of a transaction as deferrable commands use.
type copyTx struct {
	storage.Tx
	c *Copy
}

func (t copyTx) Get(k []byte) ([]byte, bool)                   { return t.c.Get(k) }
func (t copyTx) Scan(s storage.Span) iter.Seq2[[]byte, []byte] { return t.c.Scan(s) }
func (t copyTx) Set(k, v []byte)                               { t.c.written++; t.c.set(k, v) }
func (t copyTx) Delete(k []byte)                               { t.c.written++; t.c.delete(k) }
func (t copyTx) Emit(any)                                      {}
