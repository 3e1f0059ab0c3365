package extract

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"missingos/srv/backup"
	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/rate"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// A Subtree is one directory of a cut with all below it, as the source of a backup. It has one data group with just the
// rows that [Source.Files] needs. See docs/design/backup.md#one-tree. The caller must Close it.
type Subtree struct {
	// Cut describes what it supplies.
	Cut backup.Cut

	whole          backup.Source
	tree           *tree
	names, content []*shard
	above          map[file.Ino]pathEntry // by the directories that lead to the top
	dirs, inodes   []file.Ino             // sorted; dirs includes those above
	blocks         map[file.BlockID]*usedBlock
	stored         []*usedBlock // in the order of their ids in the backup
}

var _ backup.Source = (*Subtree)(nil)

type pathEntry struct {
	name  string
	entry *command.DataDentry
}

// SubtreeConfig says what to select from a cut, and how.
type SubtreeConfig struct {
	Path    string // below /dc/data
	TempDir string
	Rate    int64 // of reading the cut's rows, in bytes per second; 0 is no limit
	Phase   Phase
}

// OpenSubtree reads the rows of a directory from a cut, which must stay open for the blocks.
func OpenSubtree(ctx context.Context, from backup.Cut, whole backup.Source, cfg SubtreeConfig) (*Subtree, error) {
	s := &Subtree{Cut: from, whole: whole, above: map[file.Ino]pathEntry{}, blocks: map[file.BlockID]*usedBlock{}}
	s.Cut.Groups, s.Cut.SecretKeys = nil, nil
	m := &backup.Manifest{ID: "in progress"}
	for _, g := range from.Groups {
		if g.Kind != dc.KindData {
			whole.Release(g.ID)
			continue
		}
		group := backup.Group{ID: g.ID, Name: g.Name, Kind: g.Kind, Index: g.Index, Term: g.Term, Clock: g.Clock}
		group.Rows.Bytes, g.SizeBytes = g.SizeBytes, 0
		m.Groups = append(m.Groups, group)
		if groupNumber(group) == 0 {
			s.Cut.Groups = []cut.Group{g}
		}
	}
	scratch, err := makeScratch(cfg.TempDir)
	if err != nil {
		return nil, err
	}
	source := &Source{backup: &backup.Backup{Manifest: m}, phase: cfg.Phase, scratch: scratch}
	limiter := rate.Limiter{PerSecond: cfg.Rate}
	source.rows = func(ctx context.Context, g dc.GroupID, fn func(cut.Row) error) error {
		return whole.Rows(ctx, g, nil, func(row cut.Row) error {
			return cmp.Or(limiter.Wait(ctx, len(row.Key)+len(row.Value)), fn(row))
		})
	}
	s.tree = source.newTree(cfg.Path)
	if err := s.load(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Close removes the scratch directory.
func (s *Subtree) Close() error { return s.tree.Close() }

func (s *Subtree) load(ctx context.Context) (err error) {
	if s.names, err = s.tree.loadNames(ctx, func([]byte) bool { return true }); err != nil {
		return err
	}
	if err := s.tree.viewSettled(s.names, func() error { return s.walk(ctx) }); err != nil {
		return err
	}
	if s.content, err = s.tree.loadContent(ctx, s.inodes); err != nil {
		return err
	}
	return s.findBlocks(ctx)
}

// walk finds the inodes. Unlike the walk of a restore it keeps no paths, and so leaves out none that is too long.
func (s *Subtree) walk(ctx context.Context) error {
	top, err := s.findTop()
	if err != nil {
		return err
	}
	found, dirs := map[file.Ino]bool{top: true}, []file.Ino{top}
	for i := 0; i < len(dirs); i++ {
		rd, err := s.tree.reader(dirs[i])
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		for name, entry := range data.Children(rd, dirs[i]) {
			ino := file.Ino(entry.Ino)
			if _, cycle := s.above[ino]; cycle {
				return s.tree.inconsistent("the entry %q leads out of the tree; run `dcctl data check`", name)
			}
			if entry.Type == file.Dir && !found[ino] {
				dirs = append(dirs, ino)
			}
			found[ino] = true
		}
	}
	s.inodes, s.dirs = slices.Sorted(maps.Keys(found)), slices.AppendSeq(dirs, maps.Keys(s.above))
	slices.Sort(s.dirs)
	return nil
}

func (s *Subtree) findTop() (file.Ino, error) {
	dir := file.Root
	for name := range strings.FieldsFuncSeq(s.tree.path, func(r rune) bool { return r == '/' }) {
		rd, err := s.tree.reader(dir)
		if err != nil {
			return 0, err
		}
		entry, found := data.Child(rd, dir, name)
		if !found {
			return 0, dc.Errorf(dc.NotFound, "", s.tree.shownPath(""), "does not exist")
		} else if entry.Type != file.Dir {
			return 0, dc.Errorf(dc.NotDir, "", s.tree.shownPath(""),
				"%q is not a directory; symbolic links are not followed", name)
		}
		s.above[dir] = pathEntry{name, entry}
		dir = file.Ino(entry.Ino)
	}
	return dir, nil
}

// each calls fn for inodes, with the one of shards that has each.
func (s *Subtree) each(
	ctx context.Context, shards []*shard, inodes []file.Ino, fn func(storage.Reader, file.Ino) error,
) error {
	return s.tree.viewSettled(shards, func() error {
		for _, ino := range inodes {
			rd, err := s.tree.reader(ino)
			if err = cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
			if err := fn(rd, ino); err != nil {
				return err
			}
		}
		return nil
	})
}

// Rows implements [backup.Source].
func (s *Subtree) Rows(ctx context.Context, _ dc.GroupID, after []byte, fn func(cut.Row) error) error {
	export := data.Export(func(key, value []byte) error {
		if string(key) <= string(after) {
			return nil
		}
		return fn(cut.Row{Key: key, Value: value}) // none is large enough to be stored in chunks
	})
	extents := func(rd storage.Reader, ino file.Ino) error { return export.Extents(rd, ino, s.storedID) }
	entries := func(rd storage.Reader, dir file.Ino) error {
		if next, ok := s.above[dir]; ok {
			return export.Entry(dir, next.name, next.entry)
		}
		for name, entry := range data.Children(rd, dir) {
			if err := export.Entry(dir, name, entry); err != nil {
				return err
			}
		}
		return nil
	}
	if err := s.each(ctx, s.content, s.inodes, extents); err != nil {
		return err
	}
	if err := s.each(ctx, s.names, s.dirs, entries); err != nil {
		return err
	}
	if err := s.each(ctx, s.content, s.inodes, export.Inode); err != nil {
		return err
	}
	return s.each(ctx, s.content, s.inodes, export.Xattrs)
}

// Release implements [backup.Source]. The cut's data groups stay, to name the files that lack blocks.
func (s *Subtree) Release(dc.GroupID) {}
