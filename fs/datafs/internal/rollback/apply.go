package rollback

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const changesAtOnce = 16

// A Tree is the live filesystem.
type Tree interface {
	Lookup(ctx context.Context, dir file.Ino, name string) (file.Attr, error)
	Stat(ctx context.Context, ino file.Ino, access uint32) (file.Attr, error)
	Make(ctx context.Context, m file.Make) (a file.Attr, existed bool, err error)
	Link(ctx context.Context, ino, dir file.Ino, name string) (file.Attr, error)
	SetAttr(ctx context.Context, ino file.Ino, a file.SetAttr) (file.Attr, error)
	Xattr(ctx context.Context, ino file.Ino, name string) ([]byte, error)
	Xattrs(ctx context.Context, ino file.Ino) ([]string, error)
	SetXattr(ctx context.Context, ino file.Ino, name string, value []byte, flags uint32) error
	RemoveXattr(ctx context.Context, ino file.Ino, name string) error
	CloneTree(ctx context.Context, c file.TreeClone) error
	// Remove removes a name with all below it.
	Remove(ctx context.Context, dir file.Ino, name string) error
	// Replace renames a file over another in the same directory.
	Replace(ctx context.Context, dir file.Ino, from, to string) error
}

// A placed is a change with the live directory that it is made in, or made to.
type placed struct {
	*change
	dir file.Ino
}

type applier struct {
	*Plan
	tree    Tree
	running *errgroup.Group
	linked  []placed // names of files that have several
	dirs    []placed // whose attributes are set last, because changing their entries changes those
}

// Apply makes the changes. After an error, some of them have been made.
func (p *Plan) Apply(ctx context.Context, tree Tree) error {
	if p.top == nil {
		return nil
	}
	a := &applier{Plan: p, tree: tree}
	for _, phase := range []func(context.Context) error{a.changeNames, a.linkFiles, a.restoreDirs} {
		running, ctx := errgroup.WithContext(ctx)
		running.SetLimit(changesAtOnce)
		a.running = running
		err := phase(ctx)
		if err := cmp.Or(running.Wait(), err); err != nil {
			return err
		}
	}
	return nil
}

// inTime gives a few calls their deadline.
func inTime(ctx context.Context, calls func(context.Context) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	return calls(ctx)
}

// finished counts a change, and names it in an error.
func (a *applier) finished(c *change, err error) error {
	if err != nil {
		return dc.Wrap(err, "", c.path())
	}
	a.progress.Done.Add(1)
	return nil
}

func (a *applier) changeNames(ctx context.Context) error { return a.enter(ctx, a.top, 0) }

// enter makes sure that a directory exists in parent, and starts the changes of its entries.
func (a *applier) enter(ctx context.Context, c *change, parent file.Ino) (err error) {
	dir := c.now.ino
	if c.now.isDir() {
		err = a.makeWritable(ctx, c.now)
	} else if err = a.remove(ctx, c, parent); err == nil {
		err = inTime(ctx, func(ctx context.Context) error {
			made, _, err := a.tree.Make(ctx, file.Make{Dir: parent, Name: c.name, Mode: file.Dir | 0o700, Exclusive: true})
			if dir = made.Ino; err != nil {
				return err
			}
			return a.makeWritable(ctx, versionOf(made)) // a default access control list may say otherwise
		})
	}
	if err != nil {
		return dc.Wrap(err, "", c.path())
	}
	a.dirs = append(a.dirs, placed{c, dir})
	for _, e := range c.entries {
		switch {
		case e.old.isDir() && !e.whole:
			err = a.enter(ctx, e, dir)
		case e.old.linked:
			a.linked = append(a.linked, placed{e, dir})
		default:
			a.running.Go(func() error { return a.finished(e, a.restore(ctx, e, dir, 0)) })
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

func (a *applier) makeWritable(ctx context.Context, v version) error {
	if a.writable(v) {
		return nil
	}
	return inTime(ctx, func(ctx context.Context) error {
		_, err := a.tree.SetAttr(ctx, v.ino, file.SetAttr{Mode: new(v.mode&^file.TypeMask | 0o700)})
		return err
	})
}

func (a *applier) makeAllWritable(ctx context.Context, c *change) error {
	for _, e := range c.entries {
		if err := a.finished(e, a.makeAllWritable(ctx, e)); err != nil {
			return err
		}
	}
	return a.makeWritable(ctx, c.now)
}

// remove takes away what a name refers to now, if anything.
func (a *applier) remove(ctx context.Context, c *change, dir file.Ino) error {
	if c.now.ino == 0 {
		return nil
	}
	if c.now.isDir() {
		if err := a.makeAllWritable(ctx, c); err != nil {
			return err
		}
	}
	err := inTime(ctx, func(ctx context.Context) error { return a.tree.Remove(ctx, dir, c.name) })
	if dc.KindOf(err) == dc.NotFound { // a program has been faster
		return nil
	}
	return err
}

// restore gives a name its old version: a clone of it, or a link to the live file same. A file that takes the place of
// another gets a temporary name first, so that the name is never absent.
func (a *applier) restore(ctx context.Context, c *change, dir, same file.Ino) (err error) {
	name := c.name
	if c.old.ino != 0 && c.now.ino != 0 && !c.old.isDir() && !c.now.isDir() {
		name = fmt.Sprintf(".rollback-%x-%x", a.now.ID, uint64(c.old.ino))
	} else if err := a.remove(ctx, c, dir); err != nil || c.old.ino == 0 {
		return err
	}
	if same == 0 {
		err = a.tree.CloneTree(ctx, file.TreeClone{Base: c.old.ino, Snapshot: a.old.ID, Dir: dir, Name: name})
	} else {
		err = inTime(ctx, func(ctx context.Context) error {
			_, err := a.tree.Link(ctx, same, dir, name)
			return err
		})
	}
	if err != nil || name == c.name {
		return err
	}
	return inTime(ctx, func(ctx context.Context) error { return a.tree.Replace(ctx, dir, name, c.name) })
}

// linkFiles makes the names that one file had name one file again.
func (a *applier) linkFiles(ctx context.Context) error {
	byFile := map[file.Ino][]placed{}
	for _, c := range a.linked {
		byFile[c.old.ino] = append(byFile[c.old.ino], c)
	}
	for old, names := range byFile {
		a.running.Go(func() error {
			var same file.Ino
			if a.links[old] {
				same = old
			}
			for _, c := range names {
				err := a.restore(ctx, c.change, c.dir, same)
				if err == nil && same == 0 {
					err = inTime(ctx, func(ctx context.Context) error {
						made, err := a.tree.Lookup(ctx, c.dir, c.name)
						same = made.Ino
						return err
					})
				}
				if err := a.finished(c.change, err); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return nil
}

func (a *applier) restoreDirs(ctx context.Context) error {
	for _, c := range a.dirs {
		a.running.Go(func() error {
			return a.finished(c.change, inTime(ctx, func(ctx context.Context) error {
				return a.restoreAttributes(ctx, c.old.ino, c.dir)
			}))
		})
	}
	return nil
}

func (a *applier) restoreAttributes(ctx context.Context, from, dir file.Ino) error {
	old, err := a.service.InSnapshot(a.old.ID).Stat(ctx, from)
	if err != nil {
		return err
	}
	now, err := a.tree.Stat(ctx, dir, 0)
	if err == nil && (old.Xattrs || old.ACL || now.Xattrs || now.ACL) {
		err = a.restoreXattrs(ctx, from, dir)
	}
	if err != nil {
		return err
	}
	set := file.SetAttr{
		Mode: new(old.Mode &^ file.TypeMask), UID: &old.UID, GID: &old.GID, Atime: &old.Atime, Mtime: &old.Mtime,
	}
	if old.Image != now.Image {
		set.ImageUID, set.ImageGID = &old.Image.UID, &old.Image.GID
	}
	_, err = a.tree.SetAttr(ctx, dir, set)
	return err
}

func (a *applier) restoreXattrs(ctx context.Context, from, dir file.Ino) error {
	snapshot := a.service.InSnapshot(a.old.ID)
	old, err := snapshot.Xattrs(ctx, from)
	if err != nil {
		return err
	}
	now, err := a.tree.Xattrs(ctx, dir)
	if err != nil {
		return err
	}
	// user.* comes before system.*, whose access control list can take away the right to set those.
	for _, name := range slices.Backward(slices.Compact(slices.Sorted(slices.Values(slices.Concat(old, now))))) {
		if !slices.Contains(old, name) {
			if err := a.tree.RemoveXattr(ctx, dir, name); err != nil {
				return err
			}
			continue
		}
		want, err := snapshot.Xattr(ctx, from, name)
		if err != nil {
			return err
		}
		if got, err := a.tree.Xattr(ctx, dir, name); err == nil && bytes.Equal(got, want) {
			continue
		}
		if err := a.tree.SetXattr(ctx, dir, name, want, 0); err != nil {
			return err
		}
	}
	return nil
}
