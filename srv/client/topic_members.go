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
