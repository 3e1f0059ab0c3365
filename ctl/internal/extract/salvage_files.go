package extract

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/data"
)

// groupOf returns the group that has an inode.
func (t *tree) groupOf(ino file.Ino) dc.GroupID {
	number := t.layout.GroupOfInode(ino)
	for _, g := range t.backup.Groups {
		if g.Kind == dc.KindData && groupNumber(g) == number {
			return g.ID
		}
	}
	return 0
}

func (t *tree) gapsAt(ino file.Ino) storage.Gaps {
	if len(t.damaged) == 0 {
		return nil
	}
	return t.gapsOf(t.groupOf(ino))
}

// lostEntries returns the entries that a directory may have lost, as their inodes tell. complete is false if rows of
// inodes are lost too.
func (t *tree) lostEntries(ctx context.Context, dir file.Ino) (_ []*command.DataName, complete bool, _ error) {
	if !t.gapsAt(dir).Under(data.EntriesKey(dir)) {
		return nil, true, nil
	}
	groups := t.groupsOfKind(dc.KindData)
	if t.foundEntries == nil {
		t.foundEntries = map[file.Ino][]*command.DataName{}
		t.phase("finding lost names")
		for _, g := range groups {
			if err := t.findEntries(ctx, g); err != nil {
				return nil, false, err
			}
		}
	}
	loses := func(g backup.Group) bool { return t.losesNames[g.ID] }
	return t.foundEntries[dir], !slices.ContainsFunc(groups, loses), nil
}

func (t *tree) findEntries(ctx context.Context, g backup.Group) error {
	gaps, rows, err := storage.Salvage(t.gapped(ctx, g.ID))
	if err != nil {
		return err
	}
	t.losesNames[g.ID] = data.LosesNames(gaps)
	return rows(func(key []byte, _ byte, value []byte) error {
		if n, ok := data.NameIn(key, value); ok && t.groupOf(file.Ino(n.Ino)) == g.ID {
			dir := file.Ino(n.Dir)
			if entry, _ := data.EntryOf(n); t.gapsAt(dir).Has(entry) {
				t.foundEntries[dir] = append(t.foundEntries[dir], n)
			}
		}
		return nil
	})
}

// child is [data.Child] for a name on the way to the top.
func (t *tree) child(ctx context.Context, rd storage.Reader, dir file.Ino, name string) (*command.DataDentry, error) {
	if entry, ok := data.Child(rd, dir, name); ok {
		return entry, nil
	}
	if key, _ := data.EntryOf(&command.DataName{Dir: uint64(dir), Name: []byte(name)}); !t.gapsAt(dir).Has(key) {
		return nil, t.notFound(t.shownPath(""))
	}
	found, complete, err := t.lostEntries(ctx, dir)
	if i := slices.IndexFunc(found, func(n *command.DataName) bool { return string(n.Name) == name }); i >= 0 {
		return &command.DataDentry{Ino: found[i].Ino, Type: found[i].Type}, nil
	} else if err != nil || complete {
		return nil, cmp.Or(err, t.notFound(t.shownPath("")))
	}
	return nil, t.unreachable(ctx, t.shownPath(""), "is not among the names that are left; `dcd restore --salvage` "+
		"puts what has lost its name into lost+found")
}

// eachChild is [data.Children] with the entries that are lost.
func (t *tree) eachChild(
	ctx context.Context, rd storage.Reader, dir *item, fn func(string, *command.DataDentry),
) error {
	for name, entry := range data.Children(rd, dir.ino) {
		fn(name, entry)
	}
	found, complete, err := t.lostEntries(ctx, dir.ino)
	seen := map[string]bool{}
	for _, n := range found {
		if _, ok := data.Child(rd, dir.ino, string(n.Name)); !ok && !seen[string(n.Name)] {
			seen[string(n.Name)] = true
			fn(string(n.Name), &command.DataDentry{Ino: n.Ino, Type: n.Type})
		}
	}
	if err == nil && !complete {
		t.reportLoss(t.shownPath(dir.names[0]), data.LostEntries)
	}
	return err
}

// salvageInodes gives the items whose inodes are lost a substitute, or gives them up, and notes what others have lost.
func (t *tree) salvageInodes(ctx context.Context, shards []*shard) error {
	if len(t.damaged) == 0 {
		return nil
	}
	for _, sh := range shards {
		t.settle(sh)
		edit.Group{Editor: sh.Editor, Gaps: sh.gaps}.Pass(func(p *edit.Pass) {
			for _, ino := range slices.Sorted(maps.Keys(t.items)) {
				if len(sh.gaps) > 0 && t.groupOf(ino) == sh.group.ID {
					t.salvageInode(p, t.items[ino])
				}
			}
		})
	}
	if t.topIsLost {
		return t.unreachable(ctx, t.shownPath(""), data.LostFile)
	}
	return cmp.Or(firstError(shards), t.acceptLosses(ctx))
}

func (t *tree) salvageInode(p *edit.Pass, it *item) {
	report := func(problem string) {
		for _, name := range it.names {
			t.reportLoss(t.shownPath(name), problem)
		}
	}
	switch problem := data.Substitute(p, it.ino, it.dir, t.backup.Time.UnixNano()); problem {
	case "":
	case data.LostFile:
		delete(t.items, it.ino)
		t.topIsLost = t.topIsLost || it.names[0] == "."
		fallthrough
	default:
		report(problem)
		return
	}
	in, err := data.Inode(p, it.ino)
	if err != nil { // the backup is inconsistent, which the writer reports
		return
	}
	for r := range data.LostRanges(p, in, p.Gaps) {
		it.missing = append(it.missing, Range{r.From, r.To - r.From})
	}
	if len(it.missing) > 0 && !t.backup.Salvaging() {
		report("has lost a part of its content")
	}
	if data.LostXattrs(p, in, p.Gaps) {
		report(data.LostAttributes)
	}
}
