package topicfs

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// groups is the directory of a topic's consumer groups.
type groups struct{ topic }

var (
	_ synth.UmaskMkdirer = groups{}
	_ synth.Rmdirer      = groups{}
)

func (g groups) Key() string { return g.topic.Key() + "/groups" }

func (g groups) Lookup(ctx context.Context, name string) (synth.Node, error) {
	c, err := g.findGroup(ctx, name)
	if err != nil {
		return nil, err
	}
	return newGroupDir(c), nil
}

func (g groups) List(ctx context.Context, after string, limit int) ([]synth.DirEntry, error) {
	names, err := g.store.Groups(ctx, g.d, after, min(limit, dc.MaxScanPage))
	if err != nil {
		return nil, err
	}
	out := make([]synth.DirEntry, 0, len(names))
	for _, name := range names {
		out = append(out, synth.DirEntry{Name: name, IsDir: true, Key: g.Key() + "/" + name})
	}
	return out, nil
}

func (g groups) MkdirUmask(ctx context.Context, name string, mode, umask uint32) (synth.Node, error) {
	t, err := g.current(ctx)
	if err != nil {
		return nil, err
	}
	if owners, ok := g.store.(Owners); ok {
		p, _ := dc.PrincipalOf(ctx)
		perm := newGroupPerm(p, t.d.Perm(), mode, umask)
		err = owners.CreateOwnedGroup(ctx, g.d, name, perm.UID, perm.GID, perm.Mode)
	} else {
		err = g.store.CreateGroup(ctx, g.d, name)
	}
	if err != nil {
		return nil, err
	}
	return g.Lookup(ctx, name)
}

func (g groups) Rmdir(ctx context.Context, name string) error {
	c, err := g.findGroup(ctx, name)
	if err == nil {
		err = c.mayRemove(ctx)
	}
	if err != nil {
		return err
	}
	return g.store.DropGroup(ctx, g.d, name)
}

// A group is what the files of a consumer group have in common.
type group struct {
	topic
	name     string
	key      string
	settings client.GroupSettings
	perm     dc.Perm
	asked    time.Time // for those two
	until    time.Time // before which they do not change
}

func (t topic) findGroup(ctx context.Context, name string) (group, error) {
	asked := time.Now()
	t, err := t.current(ctx)
	if err != nil {
		return group{}, err
	}
	s, until, err := t.groupSettings(ctx, name)
	return group{t, name, groups{t}.Key() + "/" + name, s, groupPerm(t.d.Perm(), s), asked, until}, err
}

// path is what errors call the group.
func (c group) path() string { return c.d.Name + "/groups/" + c.name }

func (c group) children() synth.Dir {
	value := func(name string, mode uint32, read func(context.Context) ([]byte, error)) synth.File {
		return synth.Value(c.key+"/"+name, synth.ValueSpec{Attr: c.fileAttr(mode), Read: read})
	}
	status := func(format func([]synth.Pair) []byte) func(context.Context) ([]byte, error) {
		return func(ctx context.Context) ([]byte, error) {
			pairs, err := c.stat(ctx)
			return format(pairs), err
		}
	}
	control := synth.Static(c.key+"/"+controlName, synth.Named{Name: "consume", Node: consumeFile{c}})
	return synth.Static(
		c.key,
		synth.Named{Name: "README", Node: value("README", 0o444, readGroupReadme)},
		synth.Named{Name: "next", Node: readerFile{c, "next", plain}},
		synth.Named{Name: "take", Node: readerFile{c, "take", withID}},
		synth.Named{Name: "take.json", Node: readerFile{c, "take.json", asJSON}},
		synth.Named{Name: "ack", Node: settleFile{c, "ack", client.TopicAck}},
		synth.Named{Name: "nack", Node: settleFile{c, "nack", client.TopicNack}},
		synth.Named{Name: "extend", Node: settleFile{c, "extend", client.TopicExtend}},
		synth.Named{Name: "partitions", Node: value("partitions", 0o444, c.standing)},
		synth.Named{Name: "offset", Node: offsetFile{value("offset", 0o666, c.offset), c}},
		synth.Named{Name: "lag", Node: value("lag", 0o444, c.lag)},
		synth.Named{Name: "members", Node: value("members", 0o444, c.members)},
		synth.Named{Name: "ctl", Node: c.ctl()},
		synth.Named{Name: "stat", Node: value("stat", 0o444, status(synth.StatusText))},
		synth.Named{Name: "stat.json", Node: value("stat.json", 0o444, status(synth.StatusJSON))},
		synth.Named{Name: controlName, Node: control, Hidden: true},
	)
}

// Unlisted implements synth.Unlister: a read takes messages.
func (readerFile) Unlisted(context.Context) bool  { return true }
func (consumeFile) Unlisted(context.Context) bool { return true }

func (c group) stat(ctx context.Context) ([]synth.Pair, error) {
	g, err := c.store.Group(ctx, c.d, c.name)
	if err != nil {
		return nil, err
	}
	return []synth.Pair{
		{Key: "offset", Value: g.Total.Offset},
		{Key: "next", Value: g.Total.Next},
		{Key: "lag", Value: g.Total.Lag},
		{Key: "in-flight", Value: g.InFlight},
		{Key: "returned", Value: g.Returned},
		{Key: "acknowledged", Value: g.Acked},
		{Key: "dead", Value: g.Dead},
		{Key: "expired", Value: g.Expired},
		{Key: "created", Value: g.Created},
	}, nil
}

func (c group) lag(ctx context.Context) ([]byte, error) {
	g, err := c.store.Group(ctx, c.d, c.name)
	return fmt.Appendf(nil, "%d\n", g.Total.Lag), err
}

// standing lists the partitions. Columns, by tabs: partition, offset, next, lag.
func (c group) standing(ctx context.Context) (text []byte, err error) {
	g, err := c.store.Group(ctx, c.d, c.name)
	for n, p := range g.Partitions {
		text = fmt.Appendf(text, "%d\t%d\t%d\t%d\n", n, p.Offset, p.Next, p.Lag)
	}
	return text, err
}

// members lists the readers. Columns, by tabs: reader, node, pid, command, messages held, waiting or working, since.
func (c group) members(ctx context.Context) ([]byte, error) {
	all, err := c.store.Members(ctx, c.d, c.name)
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	for _, m := range all {
		state := "working"
		if m.Waiting {
			state = "waiting"
		}
		fmt.Fprintf(&b, "%016x\t%s\t%d\t%s\t%d\t%s\t%s\n", m.Reader, m.Node, m.PID, strings.NewReplacer("\t", "%09", "\n", "%0A").Replace(m.Command),
			m.Leased, state, m.Since.UTC().Format(time.RFC3339))
	}
	return b.Bytes(), nil
}

func (c group) ctl() synth.File {
	setting := func(name, usage string, parse func(ctx context.Context, word string, s *client.GroupSettings) error) synth.Command {
		return synth.Command{Name: name, Usage: usage, Do: func(ctx context.Context, args []string) error {
			var s client.GroupSettings
			if err := parse(ctx, strings.Join(args, " "), &s); err != nil {
				return err
			}
			return c.store.SetGroup(ctx, c.d, c.name, s)
		}}
	}
	return synth.Ctl(c.key+"/ctl", synth.CtlSpec{
		Attr: c.fileAttr(0o666),
		Commands: []synth.Command{
			setting("visibility", "DURATION", func(_ context.Context, word string, s *client.GroupSettings) error {
				d, err := parseDuration(word)
				s.Visibility = &d
				return err
			}),
			setting("max-deliveries", "N (0: no limit)", func(_ context.Context, word string, s *client.GroupSettings) error {
				n, err := parseNumber(word)
				s.MaxDeliveries = &n
				return err
			}),
			setting("prefetch", "N", func(_ context.Context, word string, s *client.GroupSettings) error {
				n, err := parseNumber(word)
				s.Prefetch = &n
				return err
			}),
			setting("dead-letter", "TOPIC (-: none)", func(ctx context.Context, word string, s *client.GroupSettings) (err error) {
				if s.DeadLetter = new(""); word != none {
					s.DeadLetter = &word
					_, err = c.writable(ctx, word)
				}
				return cmp.Or(err, c.mayTake(ctx)) // who says where messages go can read them
			}),
		},
		Settings: func(ctx context.Context) ([]byte, error) {
			s, err := c.store.GroupSettings(ctx, c.d, c.name)
			if err != nil {
				return nil, err
			}
			return fmt.Appendf(nil, "visibility %s\nmax-deliveries %d\ndead-letter %s\nprefetch %d\n", *s.Visibility, *s.MaxDeliveries, cmp.Or(*s.DeadLetter, none), *s.Prefetch), nil
		},
	})
}
