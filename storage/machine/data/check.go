package data

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A Finding is something that the rows should not say. None can come of commands; each is worth a report.
type Finding struct {
	What  string // links, entry, extents, references, usage, quota
	Where string
	Text  string
	Mend  *command.DataRepair // what puts it right; nil: nothing can. Findings in a row may share one.
	// Unless is set if that is so only in case another group does not have its half of a name; see [Knows].
	Unless *Half
}

// A Half is what one group has of a name whose directory and inode lie in two.
type Half struct {
	Name  *command.DataName
	Entry bool // the directory's half, not the inode's
}

// Holder is the inode whose group has it.
func (h Half) Holder() file.Ino {
	if h.Entry {
		return file.Ino(h.Name.Dir)
	}
	return file.Ino(h.Name.Ino)
}

// Knows tells whether a half is there.
func Knows(rd storage.Reader, h Half) bool {
	n := h.Name
	if h.Entry {
		d, ok := loadDentry(rd, file.Ino(n.Dir), n.Name)
		return ok && d.Ino == n.Ino && d.Type == n.Type
	}
	in, ok := loadInode(rd, file.Ino(n.Ino))
	return ok && in.Mode&file.TypeMask == n.Type && knowsName(rd, in, file.Ino(n.Dir), n.Name)
}

// A checker gathers findings.
type checker struct {
	rd    storage.Reader
	share Share
	mend  *command.DataRepair // of what is being looked at
	found []Finding
}

func (c *checker) find(what, where, format string, args ...any) {
	c.found = append(c.found, Finding{What: what, Where: where, Text: fmt.Sprintf(format, args...), Mend: c.mend})
}

// doubt notes a finding that depends on another group. Its repair has to borrow the other half.
func (c *checker) doubt(unless Half, where, format string, args ...any) {
	c.found = append(c.found,
		Finding{What: "entry", Where: where, Text: fmt.Sprintf(format, args...), Mend: c.mend, Unless: &unless})
}

// CheckInodes checks up to limit inodes after one: their names, link counts and extents. next is the last one looked at, 0 when there is no more.
func CheckInodes(rd storage.Reader, from file.Ino, limit int) (next file.Ino, n int, found []Finding) {
	c := &checker{rd: rd, share: LoadShare(rd)}
	var page []*command.DataInode
	for k, v := range rd.Scan(after(key(kindInode, 0), inoKey(kindInode, from, 0))) {
		if len(page) == limit {
			break
		}
		in := &command.DataInode{}
		decode(inoIn(k).String(), bytes.Clone(v), in)
		page = append(page, in)
	}
	for _, in := range page {
		if c.share.Owns(inoOf(in)) {
			c.names(in)
			c.content(in)
			c.quotas(in)
		}
	}
	if len(page) == limit {
		next = inoOf(page[limit-1])
	}
	return next, len(page), c.found
}

// A link is the place of an entry.
type link struct {
	dir  file.Ino
	name []byte
}

// linkOf gives the name that an inode holds itself.
func linkOf(in *command.DataInode) link { return link{file.Ino(in.Parent), in.Name} }

func (l link) equal(o link) bool { return l.dir == o.dir && bytes.Equal(l.name, o.name) }

// names tells whether there is an entry for in.
func (l link) names(rd storage.Reader, in *command.DataInode) bool {
	d, ok := loadDentry(rd, l.dir, l.name)
	return ok && d.Ino == in.Ino
}

// backLinks gives the names that rows say an inode has.
func backLinks(rd storage.Reader, ino file.Ino) (all []link) {
	p := inoKey(kindLink, ino, 0)
	span := prefix(p)
	span.KeysOnly = true
	for k := range rd.Scan(span) {
		all = append(all, link{file.Ino(binary.BigEndian.Uint64(k[len(p):])), bytes.Clone(k[len(p)+8:])})
	}
	return all
}

// needsNoName tells the root, a trash, and the top of a tree that is being removed.
func needsNoName(rd storage.Reader, dir file.Ino) bool {
	_, detached := rd.Get(removalKey(dir))
	_, trash := rd.Get(trashKey(dir))
	return detached || trash || dir == file.Root
}

// inLoop tells whether a directory other than the root is among its own ancestors.
func inLoop(rd storage.Reader, dir *command.DataInode) bool {
	top := topOf(rd, dir)
	return inoOf(top) != file.Root && top.Parent == dir.Ino
}

// names checks that an inode has as many names as it counts.
func (c *checker) names(in *command.DataInode) {
	ino := inoOf(in)
	c.mend = &command.DataRepair{Ino: in.Ino}
	defer func() { c.mend = nil }()
	switch {
	case in.Nlink == 0:
		if _, ok := c.rd.Get(orphanKey(ino)); !ok {
			c.find("links", ino.String(), "it has no name and does not wait to be deleted")
		}
	case isDir(in):
		c.dirNames(in)
	default:
		c.fileNames(in)
	}
}

func (c *checker) dirNames(dir *command.DataInode) {
	ino := inoOf(dir)
	c.mend.Subdirectories, c.mend.DirVersion = c.subdirectories(ino), dir.Version
	if want := dirLinks + c.mend.Subdirectories; dir.Nlink != want {
		c.find("links", ino.String(), "the directory counts %d links, %d would be right", dir.Nlink, want)
	}
	if ino == file.Root && dir.Parent != dir.Ino {
		c.find("entry", ino.String(), "the root has the parent %d", dir.Parent)
	}
	if needsNoName(c.rd, ino) {
		return
	}
	c.named(dir, linkOf(dir))
	if inLoop(ownRows{c.rd, c.share}, dir) {
		c.find("entry", ino.String(), "the directory lies in itself")
	}
}

func (c *checker) fileNames(in *command.DataInode) {
	links, own := backLinks(c.rd, inoOf(in)), linkOf(in)
	if len(links) == 0 && in.Nlink == 1 {
		c.named(in, own)
		return
	}
	if len(links) != int(in.Nlink) || in.Nlink == 1 {
		c.find("links", inoOf(in).String(), "it counts %d links and has rows for %d", in.Nlink, len(links))
	} else if !slices.ContainsFunc(links, own.equal) {
		c.find("links", inoOf(in).String(), "%q in %s is none of its links", own.name, own.dir)
	}
	for _, l := range links {
		c.named(in, l)
	}
}

func (c *checker) named(in *command.DataInode, l link) {
	if !c.share.Owns(l.dir) {
		name := &command.DataName{Dir: uint64(l.dir), Name: l.name, Ino: in.Ino, Type: in.Mode & file.TypeMask}
		c.doubt(Half{Name: name, Entry: true}, inoOf(in).String(), "%s, of another group, has no entry %q for it", l.dir, l.name)
	} else if !l.names(c.rd, in) {
		c.find("entry", inoOf(in).String(), "%s has no entry %q for it", l.dir, l.name)
	}
}

func (c *checker) subdirectories(dir file.Ino) (n uint32) {
	for _, v := range c.rd.Scan(prefix(inoKey(kindDentry, dir, 0))) {
		var d command.DataDentry
		decode("directory entry", v, &d)
		if d.Type == file.Dir {
			n++
		}
	}
	return n
}

// content checks that extents lie one after the other, in blocks that there are, and are as many as the inode counts.
func (c *checker) content(in *command.DataInode) {
	ino := inoOf(in)
	var extents []extent
	for k, v := range c.rd.Scan(prefix(inoKey(kindExtent, ino, 0))) {
		extents = append(extents, loadExtent(k, v))
	}
	if in.Extents != uint64(len(extents)) {
		c.find("extents", ino.String(), "it counts %d extents and has %d", in.Extents, len(extents))
	}
	held, end := int64(len(in.Inline)), int64(0)
	for _, e := range extents {
		if e.off < end {
			c.find("extents", ino.String(), "the extent at %d begins before the end of the one before it, %d", e.off, end)
		}
		end = e.end()
		held += e.len
		row, ok := loadBlock(c.rd, e.block)
		switch {
		case e.isInline():
			if _, listed := c.rd.Get(inlineKey(ino, e.off)); !listed || int64(len(e.inline)) != e.len {
				c.find("extents", ino.String(), "the inline extent at %d is not listed, or has another length", e.off)
			}
		case !ok:
			c.find("extents", ino.String(), "the extent at %d lies in block %x, of which nothing is known", e.off, e.block)
		case e.blockOff < 0 || e.blockOff+e.len > int64(row.Size):
			c.find("extents", ino.String(), "the extent at %d ends beyond block %x", e.off, e.block)
		}
	}
	if in.Allocated != held {
		c.find("extents", ino.String(), "it counts %d bytes and holds %d", in.Allocated, held)
	}
}

// CheckEntries checks up to limit directory entries after one: that what they name is there, of the type that they say, and knows of them. next is the last one looked at, nil when there
// is no more.
func CheckEntries(rd storage.Reader, from []byte, limit int) (next []byte, n int, found []Finding) {
	p := key(kindDentry, 0)
	type row struct {
		key []byte
		d   *command.DataDentry
	}
	var page []row
	for k, v := range rd.Scan(after(p, append(bytes.Clone(p), from...))) {
		if len(page) == limit {
			break
		}
		d := &command.DataDentry{}
		decode("directory entry", bytes.Clone(v), d)
		page = append(page, row{bytes.Clone(k), d})
	}
	share := LoadShare(rd)
	for _, r := range page {
		if share.Owns(inoIn(r.key)) {
			found = append(found, checkEntry(rd, share, link{inoIn(r.key), r.key[prefixBytes+8:]}, r.d)...)
		}
	}
	if len(page) == limit {
		next = page[limit-1].key[prefixBytes:]
	}
	return next, len(page), found
}

func checkEntry(rd storage.Reader, share Share, l link, d *command.DataDentry) []Finding {
	c := &checker{rd: rd, mend: &command.DataRepair{Ino: uint64(l.dir), Name: l.name}}
	where, ino := fmt.Sprintf("%s, %q", l.dir, l.name), file.Ino(d.Ino)
	in, ok := loadInode(ownRows{rd, share}, ino)
	switch {
	case !share.Owns(ino):
		name := &command.DataName{Dir: uint64(l.dir), Name: l.name, Ino: d.Ino, Type: d.Type}
		c.doubt(Half{Name: name}, where, "%s, of another group, is not there or does not count it among its names", ino)
	case !ok:
		c.find("entry", where, "it names %s, which is not there", ino)
	case in.Mode&file.TypeMask != d.Type:
		c.find("entry", where, "it says type %o, %s has %o", d.Type, ino, in.Mode&file.TypeMask)
	case !knowsName(rd, in, l.dir, l.name):
		c.find("entry", where, "%s does not count it among its names", ino)
	}
	if _, err := liveDir(rd, "", l.dir); err != nil {
		c.find("entry", where, "its directory is not there")
	}
	return c.found
}

// CheckReferences checks, for one of a number of parts of all blocks, that each counts the extents that lie in it, and, in the first, that the sums over all inodes are right. It
// reads all extents; memory is some 50 bytes for each block of the part.
func CheckReferences(rd storage.Reader, part, parts int) (n int, found []Finding) {
	c := &checker{rd: rd}
	counted := map[file.BlockID]uint32{}
	c.countKept(counted, part, parts)
	for _, v := range rd.Scan(prefix(key(kindExtent, 0))) {
		var e command.DataExtent
		decode("extent", v, &e)
		id, err := file.ParseBlockID(e.Block)
		if err == nil && len(e.Inline) == 0 && int(id.Seq%uint64(parts)) == part {
			counted[id]++
		}
	}
	p := key(kindBlock, 0)
	for k, v := range rd.Scan(prefix(p)) {
		id, err := file.ParseBlockID(k[len(p):])
		if err != nil || int(id.Seq%uint64(parts)) != part {
			continue
		}
		var row command.DataBlock
		decode("block", v, &row)
		if row.Refs != counted[id] {
			c.find("references", "block "+id.String(), "it counts %d extents, %d lie in it", row.Refs, counted[id])
		}
		n++
	}
	if part == 0 {
		c.usage()
		c.quotaCounts()
	}
	return n, c.found
}

func (c *checker) usage() {
	u := loadUsage(c.rd)
	var inodes, size int64
	for _, v := range c.rd.Scan(prefix(key(kindInode, 0))) {
		var in command.DataInode
		decode("inode", v, &in)
		if inoOf(&in) != file.Root {
			inodes++
		}
		size += in.Allocated
	}
	c.mend = &command.DataRepair{Was: u, Is: &command.DataUsage{Inodes: inodes, Bytes: size}}
	if last := lastSeq(c.rd); u.Seq < last {
		c.find("usage", "the sums", "it would give out numbers from %d on, and %d is in use", u.Seq+1, last)
	}
	if u.Inodes != inodes || u.Bytes != size {
		c.find("usage", "the sums", "it counts %d files and %d bytes, there are %d and %d", u.Inodes, u.Bytes, inodes, size)
	}
}

// lastSeq gives the highest sequence number among the inodes.
func lastSeq(rd storage.Reader) (last uint64) {
	for _, ino := range lastOfSlots(rd) {
		last = max(last, ino.Seq())
	}
	return last
}

// lastOfSlots gives the last inode of each slot that has one, from the last slot down.
func lastOfSlots(rd storage.Reader) (all []file.Ino) {
	span := prefix(key(kindInode, 0))
	span.Reverse, span.KeysOnly = true, true
	for n := -1; n < len(all); {
		n = len(all)
		for k := range rd.Scan(span) {
			all = append(all, inoIn(k))
			break
		}
		if n < len(all) {
			span.End = inodeKey(file.FirstIno(all[n].Slot()))
		}
	}
	return all
}
