package data_test

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"path"
	"slices"
	"strings"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
)

// A modelFile is an inode of a filesystem in memory, whose snapshots are listings and whose clones are deep copies.
type modelFile struct {
	mode      uint32
	content   []byte // or the target of a symbolic link
	tag       string // the attribute tagName
	entries   map[string]*modelFile
	snapshots map[string]modelSnapshot
}

type modelSnapshot struct {
	top   *modelFile
	lines []string
}

const tagName = "user.tag"

func newModelFile(mode uint32) *modelFile {
	return &modelFile{mode: mode, entries: map[string]*modelFile{}, snapshots: map[string]modelSnapshot{}}
}

func (m *modelFile) is(kind uint32) bool { return m.mode&file.TypeMask == kind }

func (m *modelFile) deepCopy(copies map[*modelFile]*modelFile) *modelFile {
	if copies[m] == nil {
		c := newModelFile(m.mode)
		c.content, c.tag, copies[m] = bytes.Clone(m.content), m.tag, c
		for name, below := range m.entries {
			c.entries[name] = below.deepCopy(copies)
		}
	}
	return copies[m]
}

func (m *modelFile) resize(size int) {
	m.content = append(m.content[:min(size, len(m.content))], make([]byte, max(size-len(m.content), 0))...)
}

// A modelName is a path, what it names, and the directory that has it.
type modelName struct {
	*modelFile
	path string
	dir  *modelFile
}

func (m *modelFile) walk(at string, dir *modelFile) []modelName {
	all := []modelName{{m, at, dir}}
	for _, name := range slices.Sorted(maps.Keys(m.entries)) {
		all = append(all, m.entries[name].walk(path.Join(at, name), m)...)
	}
	return all
}

// lines describes the tree below m, with the link counts that it has in root.
func (m *modelFile) lines(root *modelFile) (lines []string) {
	links, first := map[*modelFile]uint32{}, map[*modelFile]string{}
	for _, n := range root.walk(".", nil) {
		if links[n.modelFile]++; n.is(file.Dir) {
			links[n.modelFile]++
			links[n.dir]++
		}
	}
	for _, n := range m.walk(".", nil) {
		if first[n.modelFile] == "" {
			first[n.modelFile] = n.path
		}
		lines = append(lines, n.line(n.path, first[n.modelFile], links[n.modelFile]))
	}
	return lines
}

func (m *modelFile) line(name, first string, links uint32) string {
	return fmt.Sprintf("%s is %s: mode %o, %d links, tag %q, %d bytes, sum %x",
		name, first, m.mode, links, m.tag, len(m.content), crc32.ChecksumIEEE(m.content))
}

// liveFiles reads the present state as a snapshot is read.
type liveFiles struct{ *client.Data }

func (l liveFiles) Stat(ctx context.Context, ino file.Ino) (file.Attr, error) {
	return l.Data.Stat(ctx, ino, 0)
}

// describe gives the lines of the model for a real tree, or for a snapshot of it as "DIR@NAME".
func (x tree) describe(what string) (lines []string) {
	x.t.Helper()
	top, snapshot, _ := strings.Cut(what, "@")
	var files file.SnapshotReader = liveFiles{x.d}
	if snapshot != "" {
		s, err := x.d.FindSnapshot(x.ctx(), x.ino(top), snapshot)
		x.must(err)
		files = x.d.InSnapshot(s.ID)
	}
	first := map[file.Ino]string{}
	var walk func(name string, a file.Attr)
	walk = func(name string, a file.Attr) {
		if first[a.Ino] == "" {
			first[a.Ino] = name
		}
		lines = append(lines, x.load(files, a).line(name, first[a.Ino], a.Nlink))
		for after, more := "", a.IsDir(); more; {
			const limit = 5
			page, err := files.List(x.ctx(), a.Ino, after, limit)
			x.must(err)
			for _, e := range page {
				walk(path.Join(name, e.Name), e.Attr)
				after = e.Name
			}
			more = len(page) == limit
		}
	}
	a, err := files.Stat(x.ctx(), x.ino(top))
	x.must(err)
	walk(".", a)
	return lines
}

func (x tree) load(files file.SnapshotReader, a file.Attr) *modelFile {
	m := &modelFile{mode: a.Mode}
	if a.Xattrs {
		tag, err := files.Xattr(x.ctx(), a.Ino, tagName)
		x.must(err)
		m.tag = string(tag)
	}
	var err error
	if m.is(file.Symlink) {
		m.content, err = files.Readlink(x.ctx(), a.Ino)
	}
	for try := 0; m.is(file.Regular) && try < 5; try++ { // a call may be lost, or the file compacted meanwhile
		if m.content, err = x.content(files, a); err == nil {
			break
		}
	}
	x.must(err)
	return m
}

func (x tree) content(files file.SnapshotReader, a file.Attr) ([]byte, error) {
	ctx, all, blocks := x.ctx(), make([]byte, a.Size), map[file.BlockID][]byte{}
	for from := int64(0); from < a.Size; {
		page, err := files.Content(ctx, a.Ino, from)
		if err != nil {
			return nil, err
		}
		if from == 0 {
			copy(all[page.InlineOff:], page.Inline)
		}
		for _, e := range slices.Backward(page.Extents) { // so that a block is usually read once
			if len(e.Inline) > 0 {
				copy(all[e.Off:], e.Inline)
				continue
			}
			if end := e.BlockOff + e.Len; int64(len(blocks[e.Block])) < end {
				blocks[e.Block] = make([]byte, end)
				if _, err := x.d.ReadBlock(ctx, a.Ino, e.Block, e.Nodes, 0, blocks[e.Block]); err != nil {
					return nil, err
				}
			}
			copy(all[e.Off:e.End()], blocks[e.Block][e.BlockOff:])
		}
		from = page.To
	}
	return all, nil
}

// writePieces writes p through one block, as extents of a size.
func (x tree) writePieces(name string, off int, p []byte, size int) {
	x.t.Helper()
	ino := x.ino(name)
	l, err := x.d.WriteBlock(x.ctx(), ino, p)
	x.must(err)
	var all []file.Piece
	for at := 0; at < len(p); at += size {
		piece := file.Piece{Off: int64(off + at), Len: int64(min(size, len(p)-at)), Block: l.Block, BlockOff: int64(at)}
		all = append(all, piece)
	}
	for pieces := range slices.Chunk(all, file.MaxCommitPieces) {
		_, err := x.d.Commit(x.ctx(), file.Commit{Ino: ino, Mtime: 1, Blocks: []file.Location{l}, Pieces: pieces})
		x.must(err)
	}
}

func (x tree) clone(source, name string) error {
	c := file.TreeClone{Base: file.Root, Source: source, Dir: x.ino(path.Dir(name)), Name: path.Base(name)}
	return x.d.CloneTree(x.ctx(), c)
}

func (x tree) takeSnapshot(dir, name string) {
	x.t.Helper()
	_, err := x.d.TakeSnapshot(x.ctx(), file.Snapshot{Root: x.ino(dir), Name: name})
	x.must(err)
}

// removeAll removes all files and visible snapshots, and requires that none of their rows and blocks stay.
func (x tree) removeAll() {
	x.t.Helper()
	all, err := x.d.Snapshots(x.ctx(), 0)
	x.must(err)
	for _, s := range all {
		if !strings.HasPrefix(s.Name, "/") {
			x.must(x.d.DropSnapshot(x.ctx(), s.Root, s.Name))
		}
	}
	for _, e := range x.list(file.Root) {
		x.run("remove-tree " + e.Name)
	}
	x.rest()
	const ofTheGroup = "IJKMNOUWY" // kinds of rows; rest has counted the inodes
	for i, g := range x.c.Groups {
		x.must(g.Local(func(rd storage.Reader) error {
			for k := range rd.Scan(storage.Span{Start: []byte{0, 0, 'A'}, End: []byte{0, 1}}) {
				if strings.IndexByte(ofTheGroup, k[2]) < 0 || k[2] != 'I' && len(k) > 3 {
					return dc.Errorf(dc.Corrupt, "", "", "data/%d still has the row %c %x", i, k[2], k[3:])
				}
			}
			return nil
		}))
	}
	if left := x.collect(); left != 0 {
		x.t.Errorf("%d copies of blocks are left", left)
	}
}
