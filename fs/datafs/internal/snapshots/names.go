package snapshots

import (
	"context"
	"slices"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// maxSnapshotNames is how many names in snapshots a connection remembers. With more it starts again.
const maxSnapshotNames = 8 * service.DirPage

// A snapshotName always names the same file. For the name of a snapshot that takes the version of its live directory,
// which grows before a drop returns.
type snapshotName struct {
	dir     snapshotFile
	version uint64
	name    string
}

type snapshotEntry struct {
	snapshot file.SnapshotID
	label    snapshotLabel
	attr     file.Attr
}

// find looks a name up, from memory if the kernel's check of the caller is enough.
func (s *Tree) find(ctx context.Context, dir *snapshotNode, name string) (e snapshotEntry, err error) {
	key := snapshotName{dir: dir.snapshotFile, name: name}
	if dir.snapshot == 0 {
		live, err := s.cfg.Node.Stat(ctx, dir.ino, 0)
		if err != nil {
			return e, err
		}
		key.version = live.Version
	}
	s.mu.Lock()
	e, known := s.names[key]
	s.mu.Unlock()
	if who, _ := dc.PrincipalOf(ctx); known && !s.cfg.Rights.Restricted(who) {
		return e, nil
	}
	e, err = s.ask(ctx, dir, name)
	if err == nil {
		s.remember(key, e)
	}
	return e, err
}

func (s *Tree) ask(ctx context.Context, dir *snapshotNode, name string) (snapshotEntry, error) {
	if dir.snapshot != 0 {
		a, err := s.service.InSnapshot(dir.snapshot).Lookup(ctx, dir.ino, name)
		return snapshotEntry{dir.snapshot, dir.label, a}, err
	}
	found, err := s.service.FindSnapshot(ctx, dir.ino, name)
	if err != nil {
		return snapshotEntry{}, err
	}
	a, err := s.service.InSnapshot(found.ID).Stat(ctx, found.Root)
	return snapshotEntry{found.ID, labelOf(found), a}, err
}

func (s *Tree) remember(key snapshotName, e snapshotEntry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.names == nil || len(s.names) >= maxSnapshotNames {
		s.names = map[snapshotName]snapshotEntry{}
	}
	s.names[key] = e
}

// A snapshotLister lists one directory, with the inode numbers that the kernel sees.
type snapshotLister struct {
	*Tree
	dir *snapshotNode
}

func (l snapshotLister) List(ctx context.Context, _ file.Ino, after string, limit int) (page []file.Entry, err error) {
	if id := l.dir.snapshot; id != 0 {
		page, err = l.service.InSnapshot(id).List(ctx, l.dir.ino, after, limit)
		for i, e := range page {
			l.remember(snapshotName{dir: l.dir.snapshotFile, name: e.Name}, snapshotEntry{id, l.dir.label, e.Attr})
			page[i].Attr.Ino = l.dir.label.number(e.Attr)
		}
		return page, err
	}
	all, err := l.service.Snapshots(ctx, l.dir.ino)
	all = slices.DeleteFunc(all, func(s file.Snapshot) bool { return s.Name <= after })
	for _, s := range all[:min(len(all), limit)] {
		number := labelOf(s).number(file.Attr{Ino: s.Root, Mode: file.Dir})
		page = append(page, file.Entry{Name: s.Name, Attr: file.Attr{Ino: number, Mode: file.Dir}})
	}
	return page, err
}
