package kafka

import (
	"cmp"
	"context"
	"errors"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/storage/machine/topic"
)

const (
	// coordinateEvery is how soon a new leader becomes the coordinator without a request, and dead members time out.
	coordinateEvery = time.Minute
	expireEvery     = time.Hour
	// expiredForRoom is how many groups a request removes from a topic that has too many.
	expiredForRoom = 4 * topicsAtOnce
)

// expireGroups removes unused groups while this node is the coordinator. The first round of a term only renews those
// with members: after a long outage, consumers get time to return.
func (s *Server) expireGroups(ctx context.Context, cs *coordinators) {
	var last *coordinator
	var due time.Time
	for retry.Sleep(ctx, coordinateEvery) {
		if !s.finalized() {
			continue
		}
		co, err := cs.get(ctx, &s.cfg)
		const what = "remove unused Kafka consumer groups"
		if err != nil { // another node is the coordinator
			unattended.Topics.Report(ctx, s.cfg.Log, what, nil)
		}
		if err != nil || co == last && time.Now().Before(due) {
			continue
		}
		most := 0
		if co == last {
			most = dc.MaxTopicGroups
		}
		last, due = co, time.Now().Add(expireEvery)
		names, failed := s.listTopics(ctx)
		for _, name := range names {
			d, err := s.cfg.Topics.Topic(ctx, name)
			if err == nil {
				err = s.expireIn(ctx, co, d, most, true)
			}
			if err != nil && !errors.Is(err, dc.NotFound) {
				failed = err
			}
		}
		unattended.Topics.Report(ctx, s.cfg.Log, what, failed)
		if failed != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("cannot remove all unused Kafka consumer groups", "err", failed)
		}
	}
}

// expireIn renews the groups of a topic that have members, and removes up to so many others that have expired. Those
// that have committed go only withOffsets.
func (s *Server) expireIn(ctx context.Context, co *coordinator, d client.Descriptor, most int, withOffsets bool) error {
	ctx = dc.WithPrincipal(ctx, dc.System(s.cfg.Node))
	groups, err := s.cfg.Topics.ExpiringGroups(ctx, d)
	if err != nil {
		return err
	}
	var expired []string
	nowMs := uint64(s.cfg.Now().UnixMilli())
	for name, expiresMs := range groups {
		switch used := co.Reads(name, d.Name); {
		case used && topic.NeedsRenewal(expiresMs, nowMs):
			if err := s.cfg.Topics.RenewGroup(ctx, d, name); err != nil {
				return err
			}
		case !used && expiresMs <= nowMs && len(expired) < most && (withOffsets || expiresMs == topic.NothingCommitted):
			expired = append(expired, name)
		}
	}
	errs := make([]error, len(expired))
	forEach(len(expired), func(i int) {
		if _, err := co.DeleteOffsets(expired[i], d.Name); err != nil { // a member has come, or another coordinator
			return
		}
		switch err := s.cfg.Topics.ExpireGroup(ctx, d, expired[i]); {
		case err == nil && groups[expired[i]] != topic.NothingCommitted:
			s.cfg.Log.Info("removed an unused Kafka consumer group", "topic", d.Name, "name", expired[i])
		case !errors.Is(err, dc.Busy) && !errors.Is(err, dc.NotFound):
			errs[i] = err
		}
	})
	return cmp.Or(errs...)
}

// withRoom calls fn, which may create a group. If the topic has too many, it removes unused ones without offsets and
// tries again.
func (s *Server) withRoom(ctx context.Context, co *coordinator, d client.Descriptor, fn func() error) error {
	if err := fn(); !errors.Is(err, dc.NoSpace) {
		return err
	}
	if err := s.expireIn(ctx, co, d, expiredForRoom, false); err != nil {
		return err
	}
	return fn()
}
