// Package rollback returns a directory of /dc/data to one of its snapshots. [NewPlan] compares that snapshot with one
// of the present state, and [Plan.Apply] makes the changes with ordinary calls, as the user who has asked. It keeps no
// state in the cluster: after an interruption, a new plan is made. See docs/design/snapshots.md#rollback.
package rollback

import (
	"context"
	"path"
	"slices"
	"sync/atomic"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Snapshots reads snapshots. client.Data is one.
type Snapshots interface {
	InSnapshot(id file.SnapshotID) file.SnapshotReader
	Snapshots(ctx context.Context, dir file.Ino) ([]file.Snapshot, error)
}

// Progress counts the work of a rollback. Changes is 0 until the plan is complete.
type Progress struct{ Compared, Changes, Done atomic.Int64 }

// A Plan has the differences between two snapshots of a directory.
type Plan struct {
	// Growth is how much more the tree will count towards a quota.
	Growth file.Amount

	// Below has the same for each directory in the tree that has a quota.
	Below map[file.Ino]file.Amount

	service  Snapshots
	progress *Progress
	who      dc.Principal
	old, now file.Snapshot
	top      *change // nil if nothing differs
	changes  int
	usages   []*usage // of the top, and of each directory with a quota that the comparison is in
	// links has the files with several names that have not changed, to which lost names are linked again.
	links map[file.Ino]bool
}

// A change is a name that is not as it was.
type change struct {
	parent   *change
	name     string
	old, now version
	// entries is what differs in a directory. If old is no directory, those are directories that must be made writable
	// before it can be removed.
	entries []*change
	whole   bool // one clone brings back old with all below it
}

// A version is what a name refers to in one snapshot. The zero value is an absent name.
type version struct {
	ino    file.Ino
	mode   uint32
	linked bool
}

func (v version) isDir() bool { return v.mode&file.TypeMask == file.Dir }

func versionOf(a file.Attr) version { return version{a.Ino, a.Mode, !a.IsDir() && a.Nlink > 1} }

func (c *change) path() string {
	if c.parent == nil {
		return "."
	}
	return path.Join(c.parent.path(), c.name)
}

// NewPlan finds what leads from the snapshot now back to old. It refuses what the caller could not do, or not undo.
func NewPlan(ctx context.Context, s Snapshots, old, now file.Snapshot, progress *Progress) (*Plan, error) {
	p := &Plan{service: s, progress: progress, old: old, now: now, links: map[file.Ino]bool{}}
	p.Below, p.usages = map[file.Ino]file.Amount{}, []*usage{newUsage()}
	p.who, _ = dc.PrincipalOf(ctx)
	was, err := s.InSnapshot(old.ID).Stat(ctx, old.Root)
	if err != nil {
		return nil, err
	}
	is, err := s.InSnapshot(now.ID).Stat(ctx, now.Root)
	if err != nil {
		return nil, err
	}
	if p.top, err = p.compare(ctx, nil, "", was, is); err != nil {
		return nil, err
	}
	p.Growth = p.usages[0].growth()
	progress.Changes.Store(int64(p.changes))
	return p, nil
}

func unchanged(old, now file.Attr) bool {
	// A directory's version also rises with each of its snapshots.
	return old.Ino == now.Ino && old.Ctime == now.Ctime && (old.IsDir() || old.Version == now.Version)
}

// compare returns nil if a name and all below it are as they were.
func (p *Plan) compare(ctx context.Context, dir *change, name string, old, now file.Attr) (*change, error) {
	p.progress.Compared.Add(1)
	c := &change{parent: dir, name: name, old: versionOf(old), now: versionOf(now)}
	if !old.IsDir() && unchanged(old, now) {
		if c.old.linked {
			p.links[old.Ino] = true
			for _, u := range p.usages {
				u.linked[old.Ino] = true
			}
		}
		return nil, nil
	}
	stays := old.IsDir() && now.IsDir()
	refusal := p.refusal(c, old, now, stays)
	if refusal != nil && !stays {
		return nil, refusal
	}
	if now.IsDir() && !stays {
		if err := p.checkRemovable(ctx, c); err != nil {
			return nil, err
		}
	}
	if stays && dir != nil && (now.Settings.QuotaBytes > 0 || now.Settings.QuotaFiles > 0) {
		u := newUsage()
		p.usages = append(p.usages, u)
		defer func() { p.Below[now.Ino], p.usages = u.growth(), p.usages[:len(p.usages)-1] }()
	}
	err := p.compareEntries(ctx, c)
	switch {
	case refusal != nil && (dc.KindOf(err) == dc.NotOwner || dc.KindOf(err) == dc.NotEmpty):
		return nil, refusal
	case refusal != nil && err != nil: // the caller may have no right to learn the names below it
		return nil, dc.Errorf(dc.KindOf(err), "", c.path(), "it could not be compared with the snapshot")
	case err != nil:
		return nil, err
	case stays && len(c.entries) == 0 && unchanged(old, now):
		return nil, nil
	case refusal != nil:
		return nil, refusal
	}
	if !stays {
		for _, u := range p.usages {
			u.count(old, now)
		}
		p.simplify(c)
	}
	if p.changes++; p.changes > file.MaxRollbackChanges {
		return nil, dc.Errorf(dc.NoSpace, "", "", "more than %d names differ (MaxRollbackChanges); clone the snapshot",
			file.MaxRollbackChanges)
	}
	return c, nil
}

// refusal is an error unless the caller could make both versions, since a clone belongs to whoever makes it.
func (p *Plan) refusal(c *change, old, now file.Attr, stays bool) error {
	if p.who.UID == 0 {
		return nil
	}
	for _, a := range []file.Attr{old, now} {
		var why string
		switch kind := a.Mode & file.TypeMask; {
		case a.Ino == 0:
		case a.UID != p.who.UID:
			why = "belongs to another user"
		case a.GID != p.who.GID && !slices.Contains(p.who.Groups, a.GID) && !(stays && old.GID == now.GID):
			why = "belongs to a group that the caller is not in"
		case a.IsRegular() && a.Mode&0o400 == 0:
			why = "cannot be read by its owner"
		case kind == file.BlockDev || kind == file.CharDev && a.Rdev != 0:
			why = "is a device"
		}
		if why != "" {
			return dc.Errorf(dc.NotOwner, "", c.path(), "it has changed, and %s, so only root can roll it back", why)
		}
	}
	return nil
}

func (p *Plan) checkRemovable(ctx context.Context, c *change) error {
	all, err := p.service.Snapshots(ctx, c.now.ino)
	if err == nil && len(all) > 0 {
		err = dc.Errorf(dc.NotEmpty, "", "", "it would be removed, but has snapshots; move it away or drop them")
	}
	return dc.Wrap(err, "", c.path())
}

// compareEntries goes through the names of both versions, which may be directories, in order.
func (p *Plan) compareEntries(ctx context.Context, c *change) error {
	old := listing{from: p.service.InSnapshot(p.old.ID), dir: c.old.ino, ended: !c.old.isDir()}
	now := listing{from: p.service.InSnapshot(p.now.ID), dir: c.now.ino, ended: !c.now.isDir()}
	for {
		for _, l := range []*listing{&old, &now} {
			if err := l.fill(ctx); err != nil {
				return dc.Wrap(err, "", c.path())
			}
		}
		name := old.next()
		if name == "" || now.next() != "" && now.next() < name {
			name = now.next()
		}
		if name == "" {
			return ctx.Err()
		}
		was, is := old.take(name), now.take(name)
		if c.old.ino == file.Root && name == file.JobsDir { // it belongs to the cluster, and no listing shows it
			continue
		}
		e, err := p.compare(ctx, c, name, was, is)
		if err != nil {
			return err
		}
		if e != nil {
			c.entries = append(c.entries, e)
		}
	}
}

// A usage is what the changes add to a quota and take off it.
type usage struct {
	added, gone file.Amount
	linked      map[file.Ino]bool // files with several names that it has already
}

func newUsage() *usage { return &usage{linked: map[file.Ino]bool{}} }

func (u *usage) growth() file.Amount { return u.added.Minus(u.gone) }

func (u *usage) count(old, now file.Attr) {
	if old.Ino != 0 && !u.linked[old.Ino] {
		u.added = u.added.Plus(file.Amount{Bytes: old.Allocated, Files: 1})
	}
	if versionOf(old).linked {
		u.linked[old.Ino] = true
	}
	if versionOf(now).linked { // it goes only with its last name
		now.Allocated /= int64(now.Nlink)
	}
	if now.Ino != 0 {
		u.gone = u.gone.Plus(file.Amount{Bytes: now.Allocated, Files: 1})
	}
}

// simplify drops the entries of a directory that are removed or cloned with it.
func (p *Plan) simplify(c *change) {
	before := len(c.entries)
	if c.old.isDir() {
		c.whole = p.allows(c.old, 0o500) && !slices.ContainsFunc(c.entries, func(e *change) bool { return !e.whole })
		if c.whole {
			c.entries = nil
		}
	} else {
		c.whole = !c.old.linked
		c.entries = slices.DeleteFunc(c.entries, func(e *change) bool { return len(e.entries) == 0 && p.writable(e.now) })
	}
	p.changes -= before - len(c.entries)
}

func (p *Plan) allows(v version, bits uint32) bool { return p.who.UID == 0 || v.mode&bits == bits }

// writable is false for a directory whose mode keeps the caller from changing its entries.
func (p *Plan) writable(v version) bool { return !v.isDir() || p.allows(v, 0o700) }

// A listing reads a directory of a snapshot page by page.
type listing struct {
	from  file.SnapshotReader
	dir   file.Ino
	page  []file.Entry
	after string
	ended bool
}

func (l *listing) fill(ctx context.Context) (err error) {
	if len(l.page) == 0 && !l.ended {
		l.page, err = l.from.List(ctx, l.dir, l.after, dc.MaxScanPage)
		l.ended = len(l.page) < dc.MaxScanPage
	}
	return err
}

// next is empty at the end.
func (l *listing) next() string {
	if len(l.page) == 0 {
		return ""
	}
	return l.page[0].Name
}

// take returns the zero value unless name comes next.
func (l *listing) take(name string) (a file.Attr) {
	if l.next() == name {
		a, l.after, l.page = l.page[0].Attr, name, l.page[1:]
	}
	return a
}
