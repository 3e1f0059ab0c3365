package kafka

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/kafka/group"
)

// consumerProtocol is the type of the groups whose members subscribe to topics.
const consumerProtocol = "consumer"

func (c *conn) joinGroup(ctx context.Context, r *kmsg.JoinGroupRequest) kmsg.Response {
	name, member := r.Group, r.MemberID
	joined, err := c.join(ctx, r)
	response := kmsg.NewPtrJoinGroupResponse()
	response.ErrorCode, response.MemberID = groupCode(err), cmp.Or(joined.Member, member)
	response.Protocol, response.LeaderID = &joined.Protocol, joined.Leader
	if err == nil {
		response.Generation = joined.Generation
	}
	for _, m := range joined.Members {
		response.Members = append(response.Members, kmsg.JoinGroupResponseMember{
			MemberID: m.ID, InstanceID: nullable(m.Instance), ProtocolMetadata: m.Metadata,
		})
	}
	switch kerr.ErrorForCode(response.ErrorCode) { // the response has no field for the reason
	case kerr.GroupAuthorizationFailed, kerr.GroupMaxSizeReached, kerr.InconsistentGroupProtocol:
		c.cfg.Log.Info("refusing a member of a Kafka consumer group", "from", c.nc.RemoteAddr().String(),
			"name", fmt.Sprintf("%.255s", name), "err", err)
	}
	return response
}

func (c *conn) join(ctx context.Context, r *kmsg.JoinGroupRequest) (none group.Joined, _ error) {
	co, who, err := c.coordinatorOf(ctx, r.Group, r.MemberID)
	if err != nil {
		return none, err
	}
	who.Instance = text(r.InstanceID)
	host, _, _ := net.SplitHostPort(c.nc.RemoteAddr().String())
	j := group.Join{
		Caller: who, ClientID: c.clientID, Host: "/" + host, ProtocolType: r.ProtocolType, RequireID: r.Version >= 4,
		Session:   time.Duration(r.SessionTimeoutMillis) * time.Millisecond,
		Rebalance: time.Duration(r.RebalanceTimeoutMillis) * time.Millisecond,
	}
	if j.Rebalance <= 0 { // version 0 has none
		j.Rebalance = j.Session
	}
	for _, p := range r.Protocols {
		j.Protocols = append(j.Protocols, group.Protocol{Name: p.Name, Metadata: bytes.Clone(p.Metadata)})
		if r.ProtocolType == consumerProtocol {
			j.Topics = append(j.Topics, subscribedTopics(p.Metadata)...)
		}
	}
	j.Topics = slices.Clone(slices.Compact(slices.Sorted(slices.Values(j.Topics))))
	if err := j.Check(); err != nil {
		return none, err
	}
	j.Granted, err = c.inTopics(ctx, j.Topics, func(ctx context.Context, d client.Descriptor) error {
		return c.withRoom(ctx, co, d, func() error { return c.cfg.Topics.OpenKafkaGroup(ctx, d, who.Group) })
	})
	if err != nil {
		return none, err
	}
	c.release()
	joined, err := co.Join(ctx, j)
	if err == nil && who.Instance != "" { // the next coordinator would otherwise fence it with the id that it replaces
		if err := co.awaitSaved(ctx); err != nil {
			return none, err
		}
	}
	return joined, err
}

// subscribedTopics reads the start of a consumer's metadata, which is the same in all versions. Only the group's
// leader needs the rest.
func subscribedTopics(metadata []byte) (topics []string) {
	r := kbin.Reader{Src: metadata}
	r.Int16() // the version
	for n := r.ArrayLen(); n > 0; n-- {
		name := r.String()
		if !r.Ok() {
			break
		}
		topics = append(topics, name)
	}
	return topics
}

// inTopics calls fn for those of the topics that exist, and returns the names for which it succeeded. dc.NotFound is no
// error.
func (c *conn) inTopics(
	ctx context.Context, names []string, fn func(context.Context, client.Descriptor) error,
) (found []string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 2*dc.OpTimeout)
	defer cancel()
	errs := make([]error, len(names))
	forEach(len(names), func(i int) {
		d, err := c.topic(ctx, names[i])
		if err == nil {
			err = fn(ctx, d)
		}
		errs[i] = err
	})
	for i, err := range errs {
		if err == nil {
			found = append(found, names[i])
		} else if !errors.Is(err, dc.NotFound) && !errors.Is(err, kerr.InvalidTopicException) {
			return nil, err
		}
	}
	return found, nil
}

func (c *conn) syncGroup(ctx context.Context, r *kmsg.SyncGroupRequest) kmsg.Response {
	assignment, err := c.sync(ctx, r)
	response := kmsg.NewPtrSyncGroupResponse()
	response.ErrorCode, response.MemberAssignment = groupCode(err), assignment
	return response
}

func (c *conn) sync(ctx context.Context, r *kmsg.SyncGroupRequest) ([]byte, error) {
	co, who, err := c.coordinatorOf(ctx, r.Group, r.MemberID)
	if err != nil {
		return nil, err
	}
	if len(r.GroupAssignment) > dc.MaxKafkaGroupMembers {
		return nil, kerr.GroupMaxSizeReached
	}
	assignments := map[string][]byte{}
	for _, a := range r.GroupAssignment {
		assignments[a.MemberID] = bytes.Clone(a.MemberAssignment)
	}
	c.release()
	who.Instance = text(r.InstanceID)
	synced, err := co.Sync(ctx, who, r.Generation, assignments)
	if err == nil {
		err = co.awaitSaved(ctx)
	}
	if err != nil {
		return nil, err
	}
	// The member will now fetch its offsets. No commit of an earlier generation may change them after that.
	_, err = c.inTopics(ctx, synced.Granted, func(ctx context.Context, d client.Descriptor) error {
		return c.cfg.Topics.BeginGeneration(ctx, d, who.Group, co.stamp(synced.Serial), synced.Membership)
	})
	if errors.Is(err, dc.Stale) {
		return nil, kerr.RebalanceInProgress
	}
	if err != nil {
		return nil, err
	}
	c.newcomer = newcomer{
		group: who.Group, topics: synced.Granted, stamp: co.stamp(synced.Serial), membership: synced.Membership,
		starts: map[string]map[int32]*start{},
	}
	return synced.Assignment, nil
}

func (c *conn) heartbeat(ctx context.Context, r *kmsg.HeartbeatRequest) kmsg.Response {
	co, who, err := c.coordinatorOf(ctx, r.Group, r.MemberID)
	if err == nil {
		who.Instance = text(r.InstanceID)
		err = co.Heartbeat(who, r.Generation)
	}
	return &kmsg.HeartbeatResponse{ErrorCode: groupCode(err)}
}

func (c *conn) leaveGroup(ctx context.Context, r *kmsg.LeaveGroupRequest) kmsg.Response {
	co, who, err := c.coordinatorOf(ctx, r.Group, r.MemberID)
	if err == nil && r.Version < 3 {
		err = co.Leave(who)
	}
	response := &kmsg.LeaveGroupResponse{ErrorCode: groupCode(err)}
	if err != nil {
		return response
	}
	for _, m := range r.Members {
		who.Member, who.Instance = m.MemberID, text(m.InstanceID)
		response.Members = append(response.Members, kmsg.LeaveGroupResponseMember{
			MemberID: m.MemberID, InstanceID: m.InstanceID, ErrorCode: groupCode(co.Leave(who)),
		})
	}
	response.ErrorCode = groupCode(co.awaitSaved(ctx))
	return response
}
