package extract

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// An item is an inode to restore.
type item struct {
	ino file.Ino
	dir bool
	// names are below the top, which is ".". Only a file can have several.
	names []string
	content
}

// A tree is a file, or a directory with all below it, that is being restored.
type tree struct {
	*Source
	path   string // below /dc/data
	layout data.Layout
	items  map[file.Ino]*item
	levels [][]*item // the directories, by depth
	// unsettled has, by group, what changes across groups have decided and not yet written there.
	unsettled map[dc.GroupID][]*command.DataRow
	readers   map[int]storage.Reader // by the numbers of the data groups
	failures  failures

	foundEntries map[file.Ino][]*command.DataName // by directory, those in gaps; nil until one is needed
	losesNames   map[dc.GroupID]bool              // the groups in which inodes are lost that would have told of more
	topIsLost    bool
}

// Files restores the file or directory that from names below /dc/data as to, which is a path of this machine.
func (s *Source) Files(ctx context.Context, from, to string) (Result, error) {
	if _, err := os.Lstat(to); err == nil {
		return Result{}, exists(to)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return Result{}, err
	}
	if _, err := os.Stat(path.Dir(to)); err != nil {
		return Result{}, fmt.Errorf("%w; make that directory first", err)
	}
	t := s.newTree(from)
	if err := t.findItems(ctx); err != nil {
		return Result{}, err
	}
	shards, err := t.loadContent(ctx, slices.Sorted(maps.Keys(t.items)))
	if err != nil {
		return Result{}, err
	}
	if err := t.salvageInodes(ctx, shards); err != nil {
		return Result{}, err
	}
	var result Result
	err = t.viewSettled(shards, func() (err error) {
		result, err = t.write(ctx, to)
		return err
	})
	result.Lost = s.lost
	return result, err
}

func (s *Source) newTree(from string) *tree {
	return &tree{
		Source: s, path: from, items: map[file.Ino]*item{}, unsettled: map[dc.GroupID][]*command.DataRow{},
		losesNames: map[dc.GroupID]bool{},
	}
}

// loadContent reads the rows of inodes, which are sorted, other than their entries.
func (t *tree) loadContent(ctx context.Context, inodes []file.Ino) ([]*shard, error) {
	needed := map[int]bool{}
	for _, ino := range inodes {
		needed[t.layout.GroupOfInode(ino)] = true
	}
	groups := t.groups(func(g backup.Group) bool { return g.Kind == dc.KindData && needed[groupNumber(g)] })
	return t.load(ctx, "reading inodes", groups, machineRows(func(key []byte) bool {
		ino, ok := data.ContentRow(key)
		_, wanted := slices.BinarySearch(inodes, ino)
		return ok && wanted
	}))
}

func exists(path string) error {
	return dc.Errorf(dc.Exists, "", path, "exists, and a restore overwrites nothing; choose another name with --to")
}

func groupNumber(g backup.Group) int {
	n, _ := strconv.Atoi(strings.TrimPrefix(g.Name, dc.KindData+"/"))
	return n
}

// findItems walks to the top and through all below it. Entries are stored by directory, in no order of the tree, so
// only a directory with subdirectories needs all names of the cluster.
func (t *tree) findItems(ctx context.Context) error {
	top, err := t.findTop(ctx)
	if err != nil {
		return err
	}
	if t.add(top, ".", 0); top.Type != file.Dir {
		return nil
	}
	ino := file.Ino(top.Ino)
	home := t.groups(func(g backup.Group) bool {
		return g.Kind == dc.KindData && groupNumber(g) == t.layout.GroupOfInode(ino)
	})
	err = t.viewEntries(ctx, home, func(dir file.Ino) bool { return dir == ino }, func() error {
		return t.addChildren(ctx, 0)
	})
	if err != nil || len(t.levels) == 1 {
		return err
	}
	return t.viewEntries(ctx, t.groupsOfKind(dc.KindData), func(dir file.Ino) bool { return dir != ino }, func() error {
		for depth := 1; depth < len(t.levels); depth++ {
			if err := t.addChildren(ctx, depth); err != nil {
				return err
			}
		}
		return nil
	})
}

// findTop keeps only the entries whose names occur in the path.
func (t *tree) findTop(ctx context.Context) (*command.DataDentry, error) {
	names := strings.FieldsFunc(t.path, func(r rune) bool { return r == '/' })
	shards, err := t.loadNames(ctx, func(name []byte) bool { return slices.Contains(names, string(name)) })
	if err != nil {
		return nil, err
	}
	defer t.closeShards()
	top := &command.DataDentry{Ino: uint64(file.Root), Type: file.Dir}
	err = t.viewSettled(shards, func() error {
		for _, name := range names {
			rd, err := t.reader(file.Ino(top.Ino))
			if err != nil {
				return err
			}
			if top.Type != file.Dir {
				return dc.Errorf(dc.NotDir, "", t.shownPath(""),
					"in the backup, what comes before %q is no directory; symbolic links are not followed", name)
			}
			if top, err = t.child(ctx, rd, file.Ino(top.Ino), name); err != nil {
				return err
			}
		}
		return nil
	})
	return top, err
}

// viewEntries calls read while t's readers have the entries of some directories. It follows loadNames.
func (t *tree) viewEntries(
	ctx context.Context, groups []backup.Group, of func(file.Ino) bool, read func() error,
) error {
	entries := machineRows(func(key []byte) bool {
		dir, _, isEntry := data.EntryRow(key)
		return isEntry && of(dir)
	})
	entries.past = data.PastEntries
	shards, err := t.load(ctx, "reading names", groups, entries)
	if err != nil {
		return err
	}
	defer t.closeShards()
	return t.viewSettled(shards, read)
}

// loadNames reads the entries with some names from all data groups, and sets layout and unsettled.
func (t *tree) loadNames(ctx context.Context, wanted func(name []byte) bool) ([]*shard, error) {
	groups, names := t.groupsOfKind(dc.KindData), machineRows(func(key []byte) bool {
		_, name, isEntry := data.EntryRow(key)
		return data.NameRow(key) && (!isEntry || wanted(name))
	})
	if len(groups) == 1 { // then nothing is in another group, or on its way to one
		names.past = data.PastEntries
	}
	shards, err := t.load(ctx, "reading names", groups, names)
	if err != nil {
		return nil, err
	}
	return shards, view(shards, func(states []storage.GroupState) error {
		t.layout = data.MergeLayouts(states)
		for _, g := range states {
			t.unsettled[g.Group] = data.Unsettled(g, states)
		}
		if data.LosesDecisions(states, t.gapsOf) {
			t.reportLoss(t.shownPath(""), "may show half of a change between two data groups that was in progress")
		}
		return nil
	})
}

// viewSettled completes the changes across groups in shards, and calls read while they are t's readers.
func (t *tree) viewSettled(shards []*shard, read func() error) error {
	for _, sh := range shards {
		t.settle(sh)
	}
	return view(shards, func(states []storage.GroupState) error {
		t.readers = map[int]storage.Reader{}
		for i, g := range states {
			t.readers[groupNumber(shards[i].group)] = g
		}
		return read()
	})
}

func (t *tree) settle(sh *shard) {
	if rows := t.unsettled[sh.group.ID]; len(rows) > 0 {
		sh.Do(func(tx storage.Tx) { data.WriteRows(tx, rows) })
	}
}

// reader gives the group that has an inode.
func (t *tree) reader(ino file.Ino) (storage.Reader, error) {
	if rd := t.readers[t.layout.GroupOfInode(ino)]; rd != nil {
		return rd, nil
	}
	return nil, t.inconsistent("it lacks the group of inode %d", uint64(ino))
}

func (t *tree) shownPath(name string) string { return path.Join("/dc/data", t.path, name) }

// addChildren adds the entries of the directories of one level.
func (t *tree) addChildren(ctx context.Context, depth int) error {
	for _, dir := range t.levels[depth] {
		rd, err := t.reader(dir.ino)
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		err = t.eachChild(ctx, rd, dir, func(name string, entry *command.DataDentry) {
			if name == "" || name == "." || name == ".." || strings.Contains(name, "/") {
				t.fail(dir.names[0], fmt.Sprintf("lacks its entry %q, which is not a valid name", name))
				return
			}
			t.add(entry, path.Join(dir.names[0], name), depth+1)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *tree) add(entry *command.DataDentry, name string, depth int) {
	ino := file.Ino(entry.Ino)
	it := cmp.Or(t.items[ino], &item{ino: ino, dir: entry.Type == file.Dir})
	switch {
	case len(name) > maxPathBytes:
		t.leaveOut(errLongPath, name)
		return
	case it.dir && len(it.names) > 0:
		t.leaveOut(t.inconsistent("it is a second name of the directory %q", t.shownPath(it.names[0])), name)
		return
	}
	if t.items[ino], it.names = it, append(it.names, name); !it.dir {
		return
	}
	if depth == len(t.levels) {
		t.levels = append(t.levels, nil)
	}
	t.levels[depth] = append(t.levels[depth], it)
}

// An inode is an item with its rows.
type inode struct {
	*item
	*command.DataInode
	xattrs []xattr
}

type xattr struct {
	name  string
	value []byte
}

func (t *tree) inode(it *item) (*inode, error) {
	rd, err := t.reader(it.ino)
	if err != nil {
		return nil, err
	}
	in := &inode{item: it}
	if in.DataInode, err = data.Inode(rd, it.ino); err != nil || (in.Mode&file.TypeMask == file.Dir) != it.dir {
		return nil, t.inconsistent("%s has no inode of its type", t.shownPath(it.names[0]))
	}
	root := &command.DataCaller{}
	names, err := data.Xattrs(rd, root, it.ino)
	for _, name := range slices.Backward(names) { // access control lists last, since they can forbid setting the others
		value, failure := data.Xattr(rd, root, it.ino, []byte(name))
		in.xattrs, err = append(in.xattrs, xattr{name, value}), cmp.Or(err, failure)
	}
	return in, err
}
