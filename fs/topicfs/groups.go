package topicfs

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// groups is the directory of a topic's consumer groups.
type groups struct{ topic }

var (
	_ synth.Mkdirer = groups{}
	_ synth.Rmdirer = groups{}
)

func (g groups) Key() string { return g.topic.Key() + "/groups" }

func (g groups) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if _, err := g.store.GroupSettings(ctx, g.d, name); err != nil {
		return nil, err
	}
	return g.dir(name), nil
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

func (g groups) Mkdir(ctx context.Context, name string, _ uint32) (synth.Node, error) {
	if err := g.store.CreateGroup(ctx, g.d, name); err != nil {
		return nil, err
	}
	return g.dir(name), nil
}

func (g groups) Rmdir(ctx context.Context, name string) error {
	return g.store.DropGroup(ctx, g.d, name)
}

// A group is a consumer group's directory.
type group struct {
	topic
	name string
	key  string
}

func (g groups) dir(name string) synth.Dir {
	c := group{g.topic, name, g.Key() + "/" + name}
	children := []synth.Named{
		{Name: "next", Node: c.stream("next", plain)},
		{Name: "take", Node: c.stream("take", withID)},
		{Name: "take.json", Node: c.stream("take.json", asJSON)},
		{Name: "ack", Node: settleFile{c, "ack", client.TopicAck}},
		{Name: "nack", Node: settleFile{c, "nack", client.TopicNack}},
		{Name: "extend", Node: settleFile{c, "extend", client.TopicExtend}},
		{Name: "partitions", Node: synth.Value(c.key+"/partitions", synth.ValueSpec{Attr: g.fileAttr(0o444), Read: c.standing})},
		{Name: "offset", Node: offsetFile{synth.Value(c.key+"/offset", synth.ValueSpec{Attr: g.fileAttr(0o666), Read: c.offset}), c}},
		{Name: "lag", Node: synth.Value(c.key+"/lag", synth.ValueSpec{Attr: g.fileAttr(0o444), Read: c.lag})},
		{Name: "members", Node: synth.Value(c.key+"/members", synth.ValueSpec{Attr: g.fileAttr(0o444), Read: c.members})},
		{Name: "ctl", Node: c.ctl()},
	}
	children = append(children, synth.StatusFiles("stat", c.key+"/stat", c.stat)...)
	return synth.Static(c.key, children...)
}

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
				return cmp.Or(err, may(ctx, c.d, unix.R_OK)) // who says where messages go can read them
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
