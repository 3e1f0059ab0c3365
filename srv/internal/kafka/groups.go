package kafka

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/kafka/group"
)

// listGroups is sent to every broker, and only the coordinator has any.
func (c *conn) listGroups(ctx context.Context, r *kmsg.ListGroupsRequest) kmsg.Response {
	response := kmsg.NewPtrListGroupsResponse()
	co, err := c.coordinators.get(ctx, &c.cfg)
	if err != nil {
		if node, err := c.cfg.Topics.Coordinator(ctx); err != nil || node == c.cfg.Node {
			response.ErrorCode = kerr.CoordinatorLoadInProgress.Code
		}
		return response
	}
	stored, err := c.storedGroups(ctx)
	if response.ErrorCode = groupCode(err); err != nil {
		return response
	}
	groups := map[string]group.Description{}
	for name := range stored {
		groups[name] = group.Description{State: "Empty", ProtocolType: consumerProtocol}
	}
	p, _ := dc.PrincipalOf(ctx)
	for _, name := range co.Names() {
		listed := func(topic string) bool { return slices.Contains(stored[name], topic) }
		for _, live := range co.Describe(name, p.UID) {
			if live.Own || slices.ContainsFunc(live.Granted, listed) {
				groups[name] = live
				break
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		g := groups[name]
		wanted := func(state string) bool { return strings.EqualFold(state, g.State) }
		if len(r.StatesFilter) == 0 || slices.ContainsFunc(r.StatesFilter, wanted) {
			response.Groups = append(response.Groups,
				kmsg.ListGroupsResponseGroup{Group: name, ProtocolType: g.ProtocolType, GroupState: g.State})
		}
	}
	return response
}

// storedGroups returns the topics of each group that Kafka's clients use, as far as the caller may list them.
func (c *conn) storedGroups(ctx context.Context) (map[string][]string, error) {
	topics, err := c.listTopics(ctx)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	stored := map[string][]string{}
	_, err = c.inTopics(ctx, topics, func(ctx context.Context, d client.Descriptor) error {
		names, err := c.cfg.Topics.KafkaGroups(ctx, d)
		if errors.Is(err, dc.Denied) {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		for _, name := range names {
			stored[name] = append(stored[name], d.Name)
		}
		return err
	})
	return stored, err
}

// A groupIndex calls storedGroups once for a request.
type groupIndex func() (map[string][]string, error)

func (c *conn) groupIndex(ctx context.Context) groupIndex {
	return sync.OnceValues(func() (map[string][]string, error) { return c.storedGroups(ctx) })
}

func (c *conn) describeGroups(ctx context.Context, r *kmsg.DescribeGroupsRequest) kmsg.Response {
	response, index := kmsg.NewPtrDescribeGroupsResponse(), c.groupIndex(ctx)
	seen := map[string]bool{} // repeating a name must not multiply the response
	for _, name := range r.Groups {
		if seen[name] {
			continue
		}
		seen[name] = true
		d, err := c.describeGroup(ctx, name, index)
		g := kmsg.NewDescribeGroupsResponseGroup()
		g.Group, g.ErrorCode = name, groupCode(err)
		g.State, g.ProtocolType, g.Protocol = d.State, d.ProtocolType, d.Protocol
		for _, m := range d.Members {
			g.Members = append(g.Members, kmsg.DescribeGroupsResponseGroupMember{
				MemberID: m.ID, InstanceID: nullable(m.Instance), ClientID: m.ClientID, ClientHost: m.Host,
				ProtocolMetadata: m.Metadata, MemberAssignment: m.Assignment,
			})
		}
		response.Groups = append(response.Groups, g)
	}
	return response
}

// describeGroup shows members to their own user, and to whoever may read the group's directory in all their topics.
func (c *conn) describeGroup(ctx context.Context, name string, index groupIndex) (none group.Description, _ error) {
	co, who, err := c.coordinatorOf(ctx, name, "")
	if err != nil {
		return none, err
	}
	var hidden []string
	for _, d := range co.Describe(name, who.UID) {
		if d.Own {
			return d, nil
		}
		switch readable, err := c.offsetsIn(ctx, name, d.Granted, nil, dc.Denied); {
		case err != nil:
			return none, err
		case len(readable) > 0 && len(readable) == len(d.Granted):
			return d, nil
		}
		hidden = append(hidden, d.Granted...)
	}
	stored, err := index()
	if err != nil {
		return none, err
	}
	if len(stored[name]) == 0 {
		return group.Description{State: "Dead"}, nil
	}
	idle := slices.DeleteFunc(slices.Clone(stored[name]),
		func(topic string) bool { return slices.Contains(hidden, topic) })
	switch readable, err := c.offsetsIn(ctx, name, idle, nil, dc.Denied); {
	case err != nil:
		return none, err
	case len(readable) == 0:
		return none, kerr.GroupAuthorizationFailed
	}
	return group.Description{State: "Empty", ProtocolType: consumerProtocol}, nil
}

func (c *conn) deleteGroups(ctx context.Context, r *kmsg.DeleteGroupsRequest) kmsg.Response {
	response, index := kmsg.NewPtrDeleteGroupsResponse(), c.groupIndex(ctx)
	for _, name := range r.Groups {
		response.Groups = append(response.Groups,
			kmsg.DeleteGroupsResponseGroup{Group: name, ErrorCode: groupCode(c.deleteGroup(ctx, name, index))})
	}
	return response
}

// deleteGroup removes those of a group's directories that the caller may remove. The others are another user's group.
func (c *conn) deleteGroup(ctx context.Context, name string, index groupIndex) error {
	co, who, err := c.coordinatorOf(ctx, name, "")
	if err != nil {
		return err
	}
	stored, err := index()
	if err != nil {
		return err
	}
	idle, refused := slices.Clone(stored[name]), error(kerr.GroupIDNotFound)
	for _, d := range co.Describe(name, who.UID) {
		if d.Own {
			return kerr.NonEmptyGroup
		}
		idle = slices.DeleteFunc(idle, func(topic string) bool { return slices.Contains(d.Granted, topic) })
	}
	if len(idle) < len(stored[name]) {
		refused = kerr.NonEmptyGroup
	} else if len(idle) > 0 {
		refused = kerr.GroupAuthorizationFailed
	}
	removed, err := c.inTopics(ctx, idle, func(ctx context.Context, d client.Descriptor) error {
		err := c.cfg.Topics.DropGroup(ctx, d, name)
		if errors.Is(err, dc.Denied) || errors.Is(err, dc.NotOwner) {
			return dc.NotFound
		}
		return err
	})
	if err == nil && len(removed) == 0 {
		return refused
	}
	return err
}
