package topicfs

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"missingos/fs/safeguard"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// Names is what the room needs to find topics.
type Names interface {
	Create(ctx context.Context, name string, mode uint32) (client.Descriptor, error)
	Topic(ctx context.Context, name string) (client.Descriptor, error)
	List(ctx context.Context, after string, limit int) ([]client.Descriptor, error)
	Drop(ctx context.Context, d client.Descriptor, onlyIfEmpty bool) error
}

// Logs is what it needs of logs.
type Logs interface {
	Settings(ctx context.Context, d client.Descriptor) (client.TopicSettings, error)
	Set(ctx context.Context, d client.Descriptor, edit func(*client.TopicSettings) error) error
	Stat(ctx context.Context, d client.Descriptor) (client.TopicStat, error)
	Check(ctx context.Context, d client.Descriptor, messages []client.Outgoing) error
	Publish(ctx context.Context, d client.Descriptor, messages []client.Outgoing) error
	TryPublish(ctx context.Context, d client.Descriptor, messages []client.Outgoing) error
	Read(ctx context.Context, d client.Descriptor, from client.TopicByte, aboutBytes int, buf []byte) ([]byte, error)
	Find(ctx context.Context, d client.Descriptor, partition uint32, at time.Time) (uint64, error)
	Fetch(ctx context.Context, d client.Descriptor, c *client.TopicCursor, sink client.TopicSink) (more bool, err error)
	Follow(ctx context.Context, d client.Descriptor, cursors []client.TopicCursor, all bool, sink client.TopicSink) error
}

// Groups is what it needs of consumer groups.
type Groups interface {
	CreateGroup(ctx context.Context, d client.Descriptor, group string) error
	DropGroup(ctx context.Context, d client.Descriptor, group string) error
	Groups(ctx context.Context, d client.Descriptor, after string, limit int) ([]string, error)
	Group(ctx context.Context, d client.Descriptor, group string) (client.TopicGroup, error)
	GroupSettings(ctx context.Context, d client.Descriptor, group string) (client.GroupSettings, error)
	SetGroup(ctx context.Context, d client.Descriptor, group string, s client.GroupSettings) error
	Seek(ctx context.Context, d client.Descriptor, group string, to []client.TopicCursor) error
	Consumer(d client.Descriptor, group string) *client.Consumer
	Settle(ctx context.Context, d client.Descriptor, group string, outcome client.TopicOutcome, duration time.Duration, ids ...client.TopicLease) error
	Members(ctx context.Context, d client.Descriptor, group string) ([]client.TopicMember, error)
}

// Store is all of /dc/topics; *client.Topics is one.
type Store interface {
	Names
	Logs
	Groups
}

var _ Store = (*client.Topics)(nil)

// controlName is the hidden directory of control files.
const controlName = ".dc"

// New gives the room's root directory: the topics.
func New(s Store) synth.Dir { return root{s} }

type root struct{ store Store }

var (
	_ synth.Mkdirer = root{}
	_ synth.Rmdirer = root{}
)

func (root) Key() string { return "topics" }

// Attr lets everybody make topics, and remove only their own, as in /tmp.
func (root) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o1777, Until: synth.Forever}, nil
}

// Lookup finds a topic. Its descriptor may be a second old, so the topic's home must confirm that it is not dropped.
func (r root) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if name == controlName {
		return safeguard.Control(r.Key(), safeguards(r.store))
	}
	for try := 0; ; try++ {
		d, err := r.store.Topic(ctx, name)
		if err != nil {
			return nil, err
		}
		t := topic{r.store, d}
		switch _, err = t.topicSettings(ctx); {
		case err == nil, dc.KindOf(err) == dc.Denied: // who may not search a topic may still stat it
			return topicDir{t}, nil
		case dc.KindOf(err) != dc.NotFound || try > 0: // otherwise the name may be another topic's by now
			return nil, err
		}
	}
}

func (r root) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	var out []synth.DirEntry
	for len(out) < limit {
		page, err := r.store.List(ctx, after, limit-len(out))
		if err != nil {
			return nil, err
		}
		for _, d := range page {
			after = d.Name
			if d.State == "ready" {
				out = append(out, synth.DirEntry{Name: d.Name, IsDir: true, Key: topicKey(d)})
			}
		}
		if len(page) == 0 {
			break
		}
	}
	return out, nil
}

func (r root) Mkdir(ctx context.Context, name string, mode uint32) (synth.Node, error) {
	if name == controlName {
		return nil, dc.Errorf(dc.Exists, "topic.mkdir", name, "the name .dc is reserved for control files")
	}
	d, err := r.store.Create(ctx, name, mode)
	if err != nil {
		return nil, err
	}
	return topicDir{topic{r.store, d}}, nil
}

// Rmdir removes a topic that has neither messages nor consumer groups; `echo drop > .dc/ctl` removes any.
func (r root) Rmdir(ctx context.Context, name string) error {
	d, err := r.store.Topic(ctx, name)
	if err != nil {
		return err
	}
	return r.store.Drop(ctx, d, true)
}

func topicKey(d client.Descriptor) string { return fmt.Sprintf("topics/%d", d.ID) }

// A topic is what the files of a topic have in common.
type topic struct {
	store Store
	d     client.Descriptor // as of the look-up
}

func (t topic) Key() string { return topicKey(t.d) }

// Attr is that of the topic's directory, and of `groups` and `p` in it.
func (t topic) Attr(ctx context.Context) (synth.Attr, error) {
	t, err := t.current(ctx)
	return dirAttr(t.d.Perm(), t.d.Created, t.unchangedUntil()), err
}

// A topicDir is a directory of the room.
type topicDir struct{ topic }

var _ synth.Attrser = topicDir{}

// Name implements synth.IDKeyed.
func (d topicDir) Name() string { return d.d.Name }

// An innerDir is a directory whose files are made for each look-up, so that they have the present owner and mode also
// for a process that has it as its working directory.
type innerDir struct {
	synth.Dir
	again func(ctx context.Context) (synth.Dir, error)
}

func (d innerDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	now, err := d.again(ctx)
	if err != nil {
		return nil, err
	}
	return now.Lookup(ctx, name)
}

func (t topic) inner(files func(topic) synth.Dir) synth.Dir {
	return innerDir{files(t), func(ctx context.Context) (synth.Dir, error) {
		t, err := t.current(ctx)
		return files(t), err
	}}
}

func (t topic) children() synth.Dir {
	k := t.Key()
	return synth.Static(
		k,
		synth.Named{Name: "log", Node: t.log(k, nil)},
		synth.Named{Name: "tail", Node: t.tail()},
		synth.Named{Name: "groups", Node: groups{t}},
		synth.Named{Name: "p", Node: partitions{t}},
	)
}

func (d topicDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	t, err := d.current(ctx)
	if err != nil {
		return nil, err
	}
	switch name {
	case controlName:
		return t.inner(topic.control), nil
	case "log": // each open looks it up twice, so the other files are not made
		return t.log(t.Key(), nil), nil
	}
	return t.children().Lookup(ctx, name)
}

func (d topicDir) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	return d.children().List(ctx, after, limit)
}

// partitions is the directory `p`: one for each, with its log.
type partitions struct{ topic }

func (p partitions) Key() string { return p.topic.Key() + "/p" }

func (p partitions) dirs(ctx context.Context) (synth.Dir, error) {
	set, err := p.topicSettings(ctx)
	var all []synth.Named
	for n := range uint32(set.Partitions) {
		name := strconv.Itoa(int(n))
		k := p.Key() + "/" + name
		files := func(t topic) synth.Dir { return synth.Static(k, synth.Named{Name: "log", Node: t.log(k, &n)}) }
		all = append(all, synth.Named{Name: name, Node: p.inner(files)})
	}
	return synth.Static(p.Key(), all...), err
}

func (p partitions) Lookup(ctx context.Context, name string) (synth.Node, error) {
	dirs, err := p.dirs(ctx)
	if err != nil {
		return nil, err
	}
	return dirs.Lookup(ctx, name)
}

func (p partitions) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	dirs, err := p.dirs(ctx)
	if err != nil {
		return nil, err
	}
	return dirs.List(ctx, after, limit)
}

func invalid(format string, args ...any) error { return dc.Errorf(dc.Invalid, "", "", format, args...) }
