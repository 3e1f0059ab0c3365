package topic

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/sharedquota"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// A Safekeeper is a [Post] with what quotas and the trash need. client.Topics is one.
type Safekeeper interface {
	// StatIn asks one group about a topic.
	StatIn(ctx context.Context, g dc.GroupID, topic uint64) (*dcpb.TopicStatReply, error)
	// ReportTrashed has meta free a topic's name and list it in the trash.
	ReportTrashed(context.Context, *command.MetaEnterTrash) error
}

// safeguardsBy returns the operation for a change that who asks for.
func (s *Service) safeguardsBy(
	ctx context.Context, who dc.Principal, id uint64, c *command.SetSafeguards,
) (*command.TopicCommand_Safeguards, error) {
	name, err := "", s.cfg.Formats.Check(dc.Format012)
	if err == nil && s.cfg.Describe != nil {
		name, _, _, err = s.cfg.Describe(ctx, dc.KindTopic, id)
	}
	return &command.TopicCommand_Safeguards{Safeguards: c.By(s.cfg.Auth.Administers(who, "topics/"+name))}, err
}

// groupsOf lists the groups of a topic, each once. known is one of them.
func groupsOf(set *command.TopicSettings, known dc.GroupID) []uint64 {
	if len(set.GetGroups()) == 0 {
		return []uint64{uint64(known)}
	}
	return slices.Compact(slices.Sorted(slices.Values(set.Groups)))
}

// sharedQuotas finds out what the machine cannot know about the quotas of a publish. A member's request lists the
// further topics that have one, so that the others cost no call.
func (t *term) sharedQuotas(ctx context.Context, c *command.TopicCommand) (all []*command.TopicQuota, _ error) {
	parts := c.GetPublish().GetParts()
	peers, ok := t.cfg.Post.(Safekeeper)
	if !ok || len(parts) > dc.MaxTopicParts { // the machine refuses so many
		return nil, nil
	}
	for _, g := range topic.Growths(parts, nil) {
		listed := slices.ContainsFunc(c.Quotas, func(q *command.TopicQuota) bool { return q.Topic == g.Topic })
		if g.Topic != c.Topic && !listed && !guard.FromWorker(ctx) {
			continue
		}
		q, err := t.sharedQuota(ctx, peers, g)
		if err != nil && !errors.Is(err, dc.NotFound) { // only the machine knows whether an earlier attempt was in time
			return nil, err
		}
		if q != nil {
			all = append(all, q)
		}
	}
	return all, nil
}

// sharedQuota returns nil for a topic without a quota, or without partitions in other groups.
func (t *term) sharedQuota(ctx context.Context, peers Safekeeper, g topic.Growth) (*command.TopicQuota, error) {
	self, w := t.replica.Group(), sharedquota.Write{ID: g.Topic, GrowthBytes: g.Bytes}
	var set *command.TopicSettings
	err := t.replica.Local(inTopic(g.Topic, func(rd storage.Reader, st *command.TopicState) error {
		if set = st.Settings; set.Safeguards.GetQuotaBytes() > 0 && len(set.Groups) > 1 {
			w.OwnBytes = topic.UsedBytes(rd, g.Topic, st, self)
		}
		return nil
	}))
	if err == nil && set.Version == 0 && g.Group != self { // this group has nothing of the topic
		var reply *dcpb.TopicStatReply
		reply, err = peers.StatIn(ctx, g.Group, g.Topic)
		set = reply.GetState().GetSettings()
	}
	if w.QuotaBytes = set.GetSafeguards().GetQuotaBytes(); err != nil || w.QuotaBytes == 0 {
		return nil, err
	}
	others := slices.DeleteFunc(groupsOf(set, g.Group), func(id uint64) bool { return dc.GroupID(id) == self })
	if len(others) == 0 {
		return nil, nil
	}
	elsewhere, err := t.quotas.Elsewhere(ctx, w, func() (uint64, error) { return usedIn(ctx, peers, g.Topic, others) })
	return &command.TopicQuota{Topic: g.Topic, QuotaBytes: w.QuotaBytes, ElsewhereBytes: elsewhere}, err
}

func usedIn(ctx context.Context, peers Safekeeper, id uint64, groups []uint64) (uint64, error) {
	var sum atomic.Uint64
	var all errgroup.Group
	for _, g := range groups {
		all.Go(func() error {
			reply, err := peers.StatIn(ctx, dc.GroupID(g), id)
			sum.Add(reply.GetUsedBytes())
			return err
		})
	}
	err := all.Wait()
	return sum.Load(), err
}

// reportTrashed tells meta of a topic if that is in the trash and this is its home.
func (t *term) reportTrashed(ctx context.Context, id uint64) error {
	var set *command.TopicSettings
	err := t.replica.Local(func(rd storage.Reader) error {
		st, _ := topic.Stored(rd, id) // nil if it is deleted
		set = st.GetSettings()
		return nil
	})
	self := t.replica.Group()
	peers, ok := t.cfg.Post.(Safekeeper)
	if err != nil || !ok || !set.GetSafeguards().InTrash() || !slices.Contains(topic.Local(set, self), 0) {
		return err
	}
	return peers.ReportTrashed(ctx, set.Safeguards.Report(dc.KindTopic, id, groupsOf(set, self)))
}
