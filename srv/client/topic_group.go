package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func groupPath(d Descriptor, group string) string { return d.Name + "/groups/" + group }

func (t *Topics) changeGroup(ctx context.Context, d Descriptor, group, op string, c *command.TopicCommand) error {
	if !utf8.ValidString(group) {
		return dc.Errorf(dc.Invalid, op, d.Name, "the name of a consumer group must be UTF-8")
	}
	c.Topic = d.ID
	_, err := t.change(ctx, d.Group, c)
	return wrap(err, op, groupPath(d, group))
}

// CreateGroup makes a consumer group, which begins with the oldest message; dc.Exists if there is one.
func (t *Topics) CreateGroup(ctx context.Context, d Descriptor, group string) error {
	return t.changeGroup(ctx, d, group, "topic.mkgroup", &command.TopicCommand{Op: &command.TopicCommand_PutGroup{PutGroup: &command.TopicPutGroup{Name: group, Create: true}}})
}

// CreateOwnedGroup is CreateGroup for a group with an owner and a mode of its own. While a node runs a release that
// cannot store those, the group gets the topic's.
func (t *Topics) CreateOwnedGroup(ctx context.Context, d Descriptor, group string, uid, gid, mode uint32) error {
	put := &command.TopicPutGroup{Name: group, Create: true}
	if t.c.cfg.Formats.Check(dc.Format012) == nil {
		put.Settings = &command.TopicGroupSettings{Uid: &uid, Gid: &gid, Mode: &mode}
	}
	c := &command.TopicCommand{Op: &command.TopicCommand_PutGroup{PutGroup: put}}
	return t.changeGroup(ctx, d, group, "topic.mkgroup", c)
}

// DropGroup removes a consumer group with its position.
func (t *Topics) DropGroup(ctx context.Context, d Descriptor, group string) error {
	return t.changeGroup(ctx, d, group, "topic.rmgroup", &command.TopicCommand{Op: &command.TopicCommand_DropGroup{DropGroup: group}})
}

// Seek moves a consumer group in the partitions named, as near to the offsets as they reach. What its readers hold there is theirs no longer.
func (t *Topics) Seek(ctx context.Context, d Descriptor, group string, to []TopicCursor) error {
	seek := &command.TopicSeek{Name: group}
	for _, c := range to {
		seek.Cursors = append(seek.Cursors, &command.TopicCursor{Partition: c.Partition, Next: c.Offset})
	}
	return t.changeGroup(ctx, d, group, "topic.seek", &command.TopicCommand{Op: &command.TopicCommand_Seek{Seek: seek}})
}

// Groups gives up to limit names of consumer groups in order, strictly after a name.
func (t *Topics) Groups(ctx context.Context, d Descriptor, after string, limit int) ([]string, error) {
	r, err := topicCall(ctx, t.c.Query, d.Group, func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicGroupsReply, error) {
		return c.Groups(ctx, &dcpb.TopicGroupsRequest{Header: h, Topic: d.ID, After: after, Limit: uint32(max(limit, 0))})
	})
	return r.GetNames(), wrap(err, "topic.groups", d.Name)
}

// GroupSettings are a consumer group's. In a change nil leaves one alone; in an answer none is nil.
type GroupSettings struct {
	Visibility    *time.Duration
	MaxDeliveries *uint32 // 0: no limit
	Prefetch      *uint32 // how many messages a reader of the file `take` gets at a time
	DeadLetter    *string // the name of a topic; empty: none

	// The owner and permission bits. Unlike the others they can be nil in an answer: then the topic's apply.
	UID, GID, Mode *uint32
}

// GroupSettings asks for them; dc.NotFound if there is no such group.
func (t *Topics) GroupSettings(ctx context.Context, d Descriptor, group string) (GroupSettings, error) {
	if !utf8.ValidString(group) {
		return GroupSettings{}, dc.NotFound
	}
	s, err := topicCall(ctx, t.c.Query, d.Group, func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*command.TopicGroupSettings, error) {
		return c.GroupSettings(ctx, &dcpb.TopicGroupRequest{Header: h, Topic: &dcpb.TopicRef{Id: d.ID}, Group: group})
	})
	if errors.Is(err, dc.NotFound) {
		t.meta.Forget(dc.KindTopic, d.Name) // it may be the topic that is gone
	}
	return groupSettingsOf(s), wrap(err, "topic.group", groupPath(d, group))
}

func groupSettingsOf(s *command.TopicGroupSettings) GroupSettings {
	if s == nil {
		s = &command.TopicGroupSettings{}
	}
	return GroupSettings{
		UID: s.Uid, GID: s.Gid, Mode: s.Mode,
		Visibility: new(millis(s.GetVisibilityMs())), MaxDeliveries: new(s.GetMaxDeliveries()), Prefetch: new(s.GetPrefetch()), DeadLetter: new(s.GetDeadLetter()),
	}
}

// SetGroup changes settings.
func (t *Topics) SetGroup(ctx context.Context, d Descriptor, group string, s GroupSettings) error {
	set := &command.TopicGroupSettings{MaxDeliveries: s.MaxDeliveries, Prefetch: s.Prefetch, DeadLetter: s.DeadLetter, TopicName: &d.Name}
	if set.Uid, set.Gid, set.Mode = s.UID, s.GID, s.Mode; cmp.Or(s.UID, s.GID, s.Mode) != nil {
		if err := t.c.cfg.Formats.Check(dc.Format012); err != nil {
			return wrap(err, "topic.setattr", groupPath(d, group))
		}
	}
	if s.Visibility != nil {
		set.VisibilityMs = new(inMillis(*s.Visibility))
	}
	if s.DeadLetter != nil {
		letters, framing, err := t.deadLetterTopic(ctx, d, *s.DeadLetter)
		if err != nil {
			return wrap(err, "topic.ctl", groupPath(d, group))
		}
		set.DeadLetterTopic, set.DeadLetterGroup, set.DeadLetterFraming = &letters.ID, new(uint64(letters.Group)), new(uint32(framing))
	}
	return t.changeGroup(ctx, d, group, "topic.ctl", &command.TopicCommand{Op: &command.TopicCommand_PutGroup{PutGroup: &command.TopicPutGroup{Name: group, Settings: set}}})
}

// deadLetterTopic finds the topic of a name, if it can hold every message of d; the zero Descriptor for no name.
func (t *Topics) deadLetterTopic(ctx context.Context, d Descriptor, name string) (letters Descriptor, f message.Framing, err error) {
	if name == "" {
		return letters, f, nil
	}
	if letters, err = t.Topic(ctx, name); err != nil {
		return letters, f, err
	}
	from, errFrom := t.Settings(ctx, d)
	to, errTo := t.Settings(ctx, letters)
	if err = cmp.Or(errFrom, errTo); err == nil && to.Framing == message.Line && from.Framing != message.Line {
		err = dc.Errorf(dc.Invalid, "", "",
			"messages of this topic may contain newlines, but those of %s are lines: set its framing to json first",
			name)
	}
	return letters, to.Framing, err
}

// TopicGroup is how a consumer group stands.
type TopicGroup struct {
	Total       TopicStanding
	Partitions  []TopicStanding
	InFlight    uint64 // of the lag, delivered
	Returned    uint64 // of those, waiting to be delivered again
	Acked, Dead uint64
	Expired     uint64 // removed from the log before they were acknowledged
	Created     time.Time
}

// TopicStanding is where it is in a partition.
type TopicStanding struct {
	Offset uint64 // the first message not acknowledged
	Next   uint64 // the first never delivered
	Lag    uint64 // messages not acknowledged; an upper bound where they are compacted
}

// Group asks for it; dc.NotFound if there is none.
func (t *Topics) Group(ctx context.Context, d Descriptor, group string) (g TopicGroup, err error) {
	l, replies, err := t.groupStats(ctx, d, group, false)
	if err != nil {
		return g, err
	}
	g.Partitions, g.Created = make([]TopicStanding, l.partitions()), time.UnixMilli(int64(replies[0].CreatedMs))
	for _, r := range replies {
		g.InFlight, g.Returned, g.Acked, g.Dead, g.Expired = g.InFlight+r.InFlight, g.Returned+r.Returned, g.Acked+r.Acked, g.Dead+r.Dead, g.Expired+r.Expired
		for _, p := range r.Partitions {
			g.Partitions[p.Partition] = TopicStanding{p.Offset, p.Next, p.Lag}
			g.Total = TopicStanding{g.Total.Offset + p.Offset, g.Total.Next + p.Next, g.Total.Lag + p.Lag}
		}
	}
	return g, nil
}

// TopicMember is a reader of a consumer group. Reader 0 stands for all whose messages were taken from an earlier leader.
type TopicMember struct {
	Reader  uint64
	Node    dc.NodeID
	PID     uint32
	Command string
	Leased  int // messages it holds
	Waiting bool
	Since   time.Time
}

// Members lists the readers that hold messages or wait for some, oldest first.
func (t *Topics) Members(ctx context.Context, d Descriptor, group string) (members []TopicMember, err error) {
	_, replies, err := t.groupStats(ctx, d, group, true)
	if err != nil {
		return nil, err
	}
	var all []*dcpb.TopicMember
	for _, r := range replies {
		all = append(all, r.Members...)
	}
	slices.SortFunc(all, func(a, b *dcpb.TopicMember) int { return cmp.Compare(a.SinceMs, b.SinceMs) })
	places := map[uint64]int{}
	for _, m := range all {
		i, ok := places[m.Reader]
		if !ok {
			i, places[m.Reader] = len(members), len(members)
			members = append(members, TopicMember{Reader: m.Reader, Node: dc.NodeID(m.Node), PID: m.Pid, Command: m.Command, Since: time.UnixMilli(m.SinceMs)})
		}
		members[i].Leased, members[i].Waiting = members[i].Leased+int(m.Leased), members[i].Waiting || m.Waiting
	}
	return members, nil
}

func (t *Topics) groupStats(ctx context.Context, d Descriptor, group string, members bool) (used *layout, replies []*dcpb.TopicGroupReply, err error) {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	err = t.withLayout(ctx, d, func(l *layout) error {
		used, replies = l, make([]*dcpb.TopicGroupReply, len(l.groups))
		return together(len(l.groups), func(i int) (err error) {
			replies[i], err = topicCall(ctx, t.c.Query, l.groups[i], func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicGroupReply, error) {
				return c.GroupStat(ctx, &dcpb.TopicGroupRequest{Header: h, Topic: l.ref, Group: group, Members: members})
			})
			return t.notYet(ctx, d, group, l.groups[i], err)
		})
	})
	return used, replies, wrap(err, "topic.group", groupPath(d, group))
}

// notYet turns the word of Raft group g that there is no such consumer group into dc.Conflict if the home has it: the parcel is on its way.
func (t *Topics) notYet(ctx context.Context, d Descriptor, group string, g dc.GroupID, err error) error {
	if g == d.Group || !errors.Is(err, dc.NotFound) {
		return err
	}
	if _, err := t.GroupSettings(ctx, d, group); err != nil {
		return err
	}
	return dc.Errorf(dc.Conflict, "", "", "group %s does not know the consumer group yet", g)
}
