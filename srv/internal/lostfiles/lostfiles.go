// Package lostfiles names the files of /dc/data that a loss concerns, in the live tree, in trashes and in snapshots.
package lostfiles

import (
	"fmt"
	"maps"
	"slices"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const root = "/dc/data"

// A File has bytes in lost blocks.
type File struct {
	Path  string
	Bytes int64
}

// A Namer reads the data groups together. It is for one goroutine.
type Namer struct {
	layout data.Layout
	groups map[int]storage.Reader
	// views are the live tree and then the snapshots.
	views []*view
}

// A view is the live tree or a snapshot.
type view struct {
	id      file.SnapshotID        // 0 for the live tree
	readers map[int]storage.Reader // nil for a group that does not have the snapshot
	paths   map[file.Ino]string    // of directories; "" for one that it does not show
}

// New takes the states of the data groups by their numbers.
func New(layout data.Layout, groups map[int]storage.Reader) *Namer {
	live := &view{readers: groups, paths: map[file.Ino]string{file.Root: root}}
	n := &Namer{layout: layout, groups: groups, views: []*view{live}}
	if groups[0] == nil {
		return n
	}
	for _, s := range data.Snapshots(groups[0], 0) {
		if !file.HiddenSnapshot(string(s.Name)) {
			top := n.DirPath(file.Ino(s.Root)) + "/.dc/snapshots/" + string(s.Name)
			n.views = append(n.views, &view{
				id: file.SnapshotID(s.Id), readers: map[int]storage.Reader{},
				paths: map[file.Ino]string{file.Ino(s.Root): top},
			})
		}
	}
	return n
}

// reader gives the group of an inode as a view shows it, or nil.
func (n *Namer) reader(v *view, ino file.Ino) storage.Reader {
	number := n.layout.GroupOfInode(ino)
	rd, known := v.readers[number]
	if !known && n.groups[number] != nil {
		if then, err := data.AsOf(n.groups[number], v.id); err == nil {
			rd = then
		}
		v.readers[number] = rd
	}
	return rd
}

// inode is nil if a view does not have it.
func (n *Namer) inode(v *view, ino file.Ino) *command.DataInode {
	if rd := n.reader(v, ino); rd != nil {
		in, _ := data.Inode(rd, ino)
		return in
	}
	return nil
}

// DirPath gives the path of a live directory, or "" if it is being removed. If the way to the root is lost, the path
// begins with an inode number.
func (n *Namer) DirPath(dir file.Ino) string { return n.dirPath(n.views[0], dir) }

func (n *Namer) dirPath(v *view, dir file.Ino) string {
	if path, ok := v.paths[dir]; ok {
		return path
	}
	if v.paths[dir] = ""; v.id == 0 { // first, so that a loop ends
		v.paths[dir] = fmt.Sprintf("(lost directory %d)", uint64(dir))
	}
	switch in := n.inode(v, dir); {
	case in == nil:
	case in.Parent == 0, v.id != 0 && data.IsTrash(in):
		v.paths[dir] = ""
	default:
		v.paths[dir] = n.join(v, file.Ino(in.Parent), string(in.Name))
	}
	return v.paths[dir]
}

func (n *Namer) join(v *view, dir file.Ino, name string) string {
	if above := n.dirPath(v, dir); above != "" {
		return above + "/" + name
	}
	return ""
}

// Damaged lists the files of a group that have bytes in lost blocks, under one name in each view that shows them.
func (n *Namer) Damaged(group int, lost map[file.BlockID]bool) (all []File) {
	if len(lost) == 0 {
		return nil
	}
	inos := maps.Collect(data.BytesIn(n.groups[group], lost))
	maps.Insert(inos, data.KeptBytesIn(n.groups[group], lost))
	for _, ino := range slices.Sorted(maps.Keys(inos)) {
		if n.layout.GroupOfInode(ino) != group {
			continue
		}
		for _, v := range n.views {
			if path := n.filePath(v, ino); path != "" {
				if bytes := data.FileBytesIn(n.reader(v, ino), ino, lost); bytes > 0 {
					all = append(all, File{path, bytes})
				}
			}
		}
	}
	return all
}

func (n *Namer) filePath(v *view, ino file.Ino) string {
	if in := n.inode(v, ino); in != nil && in.Nlink > 0 {
		for _, l := range data.Links(n.reader(v, ino), in, file.MaxLinks) {
			if path := n.join(v, l.Dir, l.Name); path != "" {
				return path
			}
		}
	}
	return ""
}

// Paths gives the paths of a directory entry in the views that have it.
func (n *Namer) Paths(name *command.DataName) (paths []string) {
	dir := file.Ino(name.Dir)
	for _, v := range n.views {
		if path := n.join(v, dir, string(name.Name)); path != "" && data.HasName(n.reader(v, dir), name) {
			paths = append(paths, path)
		}
	}
	return paths
}
