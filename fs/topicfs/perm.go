package topicfs

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/safeguard"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// Owners is what a [Store] also needs for chmod and chown of topics and for groups with owners of their own.
type Owners interface {
	SetPerm(ctx context.Context, d client.Descriptor, mode, uid, gid *uint32) error
	CreateOwnedGroup(ctx context.Context, d client.Descriptor, group string, uid, gid, mode uint32) error
}

var _ Owners = (*client.Topics)(nil)

// groupPermTTL is how long a group's directory that is reached without a look-up, as a working directory or by a
// descriptor, keeps its owner and mode. Every look-up gets the current ones.
const groupPermTTL = time.Second

func dirAttr(p dc.Perm, created, until time.Time) synth.Attr {
	return synth.Attr{IsDir: true, Mode: p.Mode & 0o7777, UID: p.UID, GID: p.GID, ModTime: created, Until: until}
}

// fileAttr is a file in a directory: it has the same owner, and those bits of mode that the directory has too. The
// type bit keeps package synth from taking a mode without any bits for "use the default".
func fileAttr(p dc.Perm, created time.Time, mode uint32) synth.Attr {
	return synth.Attr{Mode: unix.S_IFREG | mode&p.Mode, UID: p.UID, GID: p.GID, ModTime: created}
}

func (t topic) fileAttr(mode uint32) synth.Attr { return fileAttr(t.d.Perm(), t.d.Created, mode) }

func (c group) fileAttr(mode uint32) synth.Attr { return fileAttr(c.perm, c.d.Created, mode) }

// current is the topic with the owner and mode that it has now. A topic that was dropped keeps its last ones.
func (t topic) current(ctx context.Context) (topic, error) {
	d, err := t.store.Topic(ctx, t.d.Name)
	switch {
	case err == nil && d.ID == t.d.ID:
		t.d = d
	case err != nil && dc.KindOf(err) != dc.NotFound:
		return t, err
	default:
		t.d, err = safeguard.Renamed(ctx, safeguards(t.store), t.d)
	}
	return t, err
}

// ownerOnly lets the topic's owner and root through.
func (t topic) ownerOnly(ctx context.Context) error {
	p, _ := dc.PrincipalOf(ctx)
	if p.UID == 0 {
		return nil
	}
	t, err := t.current(ctx)
	if err == nil && !p.Owns(t.d.Perm()) {
		return dc.Errorf(dc.Denied, "topic.ctl", t.d.Name, "it belongs to uid %d", t.d.UID)
	}
	return err
}

// may checks a right to the files of a directory, for paths on which the kernel has not seen its mode.
func may(ctx context.Context, path string, dir dc.Perm, want dc.Right) error {
	p, _ := dc.PrincipalOf(synth.WithGroups(ctx))
	if p.May(dir, want|dc.MaySearch) {
		return nil
	}
	verb := map[dc.Right]string{dc.MayRead: "read", dc.MayWrite: "write"}[want]
	return dc.Errorf(dc.Denied, "", path, "uid %d may not %s it (%s)", p.UID, verb, dir)
}

// writable finds another topic that the caller is about to have messages published to.
func (t topic) writable(ctx context.Context, name string) (client.Descriptor, error) {
	if err := synth.Granted(ctx, "topics/"+name); err != nil {
		return client.Descriptor{}, err
	}
	d, err := t.store.Topic(ctx, name)
	if err != nil {
		return d, err
	}
	return d, may(ctx, d.Name, d.Perm(), dc.MayWrite)
}

// mayTake checks that the caller may read both the topic and the group. Otherwise whoever may make a group could read
// the topic through it.
func (c group) mayTake(ctx context.Context) error {
	t, err := c.current(ctx)
	if err == nil {
		err = may(ctx, t.d.Name, t.d.Perm(), dc.MayRead)
	}
	if err != nil {
		return err
	}
	return may(ctx, c.path(), c.perm, dc.MayRead)
}

// SetAttr is chmod and chown of a topic.
func (d topicDir) SetAttr(ctx context.Context, mode, uid, gid *uint32, mtime *time.Time) error {
	owners, ok := d.store.(Owners)
	switch {
	case mode == nil && uid == nil && gid == nil:
		return touch(d.d.Name, mtime)
	case !ok:
		return dc.Errorf(dc.Unsupported, "topic.setattr", d.d.Name, "the store cannot change owners and modes")
	}
	return owners.SetPerm(ctx, d.d, mode, uid, gid)
}

// touch accepts the present time, which touch(1) sets, and refuses others: no time is stored.
func touch(path string, mtime *time.Time) error {
	if mtime == nil || time.Since(*mtime).Abs() < dc.OpTimeout {
		return nil
	}
	return dc.Errorf(dc.NotOwner, "topic.setattr", path, "its times cannot be set")
}

// newGroupPerm is the owner and mode of a group that p makes in a topic. As usual the group is p's and has the mode of
// mkdir less the umask. But the usual umask does not take away a write bit that the topic has, so that all who share a
// topic can also acknowledge in its groups; and where the topic is shared through its gid, the group gets that too.
func newGroupPerm(p dc.Principal, topic dc.Perm, mode, umask uint32) dc.Perm {
	perm := dc.Perm{UID: p.UID, GID: p.GID, Mode: mode &^ umask}
	perm.Mode |= mode & topic.Mode & ((perm.Mode & 0o044) >> 1)
	if topic.Mode&unix.S_ISGID != 0 || (topic.Mode>>3)&^topic.Mode&0o7 != 0 {
		perm.GID = topic.GID
	}
	return perm
}

// groupPerm is the owner and mode of a group. What it has not stored is the topic's.
func groupPerm(topic dc.Perm, s client.GroupSettings) dc.Perm {
	or := func(own *uint32, topics uint32) uint32 {
		if own != nil {
			return *own
		}
		return topics
	}
	return dc.Perm{UID: or(s.UID, topic.UID), GID: or(s.GID, topic.GID), Mode: or(s.Mode, topic.Mode&0o777)}
}

// mayRemove checks that the caller may remove a group. The kernel has checked the directory `groups`. Like a directory
// with files in it, the group is also protected by its own mode, though not from the topic's owner.
func (c group) mayRemove(ctx context.Context) error {
	if p, _ := dc.PrincipalOf(ctx); p.Owns(c.perm) || p.Owns(c.d.Perm()) {
		return nil
	}
	return may(ctx, c.path(), c.perm, dc.MayWrite)
}

// A groupDir is the directory of a consumer group.
type groupDir struct {
	key  string
	last atomic.Pointer[group]
}

var _ synth.Attrser = (*groupDir)(nil)

func newGroupDir(c group) *groupDir {
	d := &groupDir{key: c.key}
	d.last.Store(&c)
	return d
}

func (d *groupDir) Key() string { return d.key }

// group gives the group with an owner and mode that are at most groupPermTTL old, or its last ones if it is gone.
func (d *groupDir) group(ctx context.Context) (group, error) {
	last := d.last.Load()
	if time.Since(last.asked) < groupPermTTL {
		return *last, nil
	}
	c, err := d.refresh(ctx)
	if dc.KindOf(err) == dc.NotFound {
		return *last, nil
	}
	return c, err
}

func (d *groupDir) refresh(ctx context.Context) (group, error) {
	last := d.last.Load()
	c, err := last.findGroup(ctx, last.name)
	if err == nil {
		d.last.Store(&c)
	}
	return c, err
}

func (d *groupDir) Attr(ctx context.Context) (synth.Attr, error) {
	c, err := d.group(ctx)
	return dirAttr(c.perm, c.d.Created, c.until), err
}

func (d *groupDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	c, err := d.group(ctx)
	if err != nil {
		return nil, err
	}
	return c.children().Lookup(ctx, name)
}

func (d *groupDir) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	return d.last.Load().children().List(ctx, after, limit)
}

// SetAttr is chmod and chown of a group.
func (d *groupDir) SetAttr(ctx context.Context, mode, uid, gid *uint32, mtime *time.Time) error {
	if mode == nil && uid == nil && gid == nil {
		return touch(d.last.Load().path(), mtime)
	}
	c, err := d.refresh(ctx)
	if err != nil {
		return err
	}
	p, _ := dc.PrincipalOf(ctx)
	perm, err := p.ChangePerm(c.perm, mode, uid, gid)
	if err != nil {
		return dc.Wrap(err, "topic.setattr", c.path())
	}
	change := client.GroupSettings{UID: uid, GID: gid}
	if mode != nil {
		change.Mode = &perm.Mode
	}
	if err := c.store.SetGroup(ctx, c.d, c.name, change); err != nil {
		return err
	}
	c.perm = perm
	d.last.Store(&c)
	return nil
}
