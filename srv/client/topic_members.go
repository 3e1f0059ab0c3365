package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// What the coordinator of Kafka's consumer groups needs to keep their members, and to remove unused groups.

// memberStore is what the topic service has beyond [TopicLeaders].
type memberStore interface {
	Members(context.Context, dc.GroupID) ([]*command.KafkaMember, error)
	SaveMembers(context.Context, dc.GroupID, *command.TopicSaveMembers) error
}

func (t *Topics) memberStore() (memberStore, dc.GroupID, error) {
	store, ok := t.Leaders.(memberStore)
	if !ok {
		return nil, 0, dc.Errorf(dc.Unsupported, "", "", "this store cannot keep the members of consumer groups")
	}
	g, err := t.c.Group(coordinatingGroup)
	return store, g, err
}

// SavedMembers returns what earlier coordinators have saved. Call it after [Topics.Coordinate].
func (t *Topics) SavedMembers(ctx context.Context) ([]*command.KafkaMember, error) {
	store, g, err := t.memberStore()
	if err != nil {
		return nil, err
	}
	return store.Members(ctx, g)
}

// SaveMembers stores members for later coordinators. It may be repeated, and needs the format of 0.14.
func (t *Topics) SaveMembers(ctx context.Context, c *command.TopicSaveMembers) error {
	store, g, err := t.memberStore()
	if err != nil {
		return err
	}
	return store.SaveMembers(ctx, g, c)
}

// Starting notes topics in which one of the caller's clients is choosing where to start, for some minutes. Without any
// it returns those that are noted. It needs the format of 0.15.
func (t *Topics) Starting(ctx context.Context, client uint64, add []string) ([]string, error) {
	g, err := t.c.Group(coordinatingGroup)
	if err != nil {
		return nil, err
	}
	who, _ := dc.PrincipalOf(ctx)
	r, err := topicCall(dc.WithPrincipal(ctx, dc.System(t.c.cfg.Node)), t.c.Query, g,
		func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicStartingReply, error) {
			return c.Starting(ctx, &dcpb.TopicStartingRequest{Header: h, Uid: who.UID, Client: client, Add: add})
		})
	return r.GetTopics(), err
}

// RecordStarts adds to the starts of a generation that [Topics.BeginGeneration] has begun, or lowers them. It needs the
// format of 0.15.
func (t *Topics) RecordStarts(
	ctx context.Context, d Descriptor, group string, stamp *command.TopicStamp, membership uint64,
	starts []*command.TopicOffset,
) error {
	return t.withLayout(ctx, d, func(l *layout) error {
		return together(len(l.groups), func(i int) (err error) {
			c := &command.TopicCommit{Name: group, SettingsVersion: l.set.Version, Stamp: stamp, Membership: membership}
			for _, o := range starts {
				if o.Partition < l.partitions() && l.groupOf(o.Partition) == l.groups[i] {
					c.Starts = append(c.Starts, o)
				}
			}
			if len(c.Starts) > 0 {
				_, err = t.change(ctx, l.groups[i],
					&command.TopicCommand{Topic: d.ID, Op: &command.TopicCommand_Commit{Commit: c}})
			}
			return err
		})
	})
}

// ExpiringGroups returns the groups of a topic that can expire, each with its time in Unix milliseconds.
func (t *Topics) ExpiringGroups(ctx context.Context, d Descriptor) (map[string]uint64, error) {
	r, err := topicCall(ctx, t.c.Query, d.Group,
		func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicGroupsReply, error) {
			return c.Groups(ctx, &dcpb.TopicGroupsRequest{Header: h, Topic: d.ID, Limit: dc.MaxTopicGroups})
		})
	groups := map[string]uint64{}
	for i, ms := range r.GetExpiresMs() {
		if ms != 0 {
			groups[r.Names[i]] = ms
		}
	}
	return groups, wrap(err, "topic.groups", d.Name)
}

// RenewGroup keeps a group from expiring for dc.KafkaGroupRetention, as any seek does.
func (t *Topics) RenewGroup(ctx context.Context, d Descriptor, group string) error {
	return t.Seek(ctx, d, group, nil)
}

// ExpireGroup removes a group if its time has passed, and fails with dc.Busy if not. Only a daemon may call it.
func (t *Topics) ExpireGroup(ctx context.Context, d Descriptor, group string) error {
	c := &command.TopicCommand{Op: &command.TopicCommand_ExpireGroup{ExpireGroup: group}}
	return t.changeGroup(ctx, d, group, "topic.rmgroup", c)
}
