package client

import (
	"context"
	"time"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
)

type groupName struct {
	topic uint64
	name  string
}

// LeasedSettings returns Partitions, Framing and HoldUnterminated under a directory lease, which it takes or renews if
// need be. The other settings are zero, because their changes do not wait for leases. The caller must check search
// permission on the topic before it shows them.
func (t *Topics) LeasedSettings(ctx context.Context, d Descriptor) (TopicSettings, error) {
	s, _, err := t.leasedTopics.Get(d.ID, func() (TopicSettings, time.Duration, error) {
		reply, err := t.stat(ctx, d, d.Group, statOptions{dirLease: true})
		if err != nil {
			return TopicSettings{}, 0, err
		}
		s := t.learnLayout(d, reply.State.Settings).settings()
		s = TopicSettings{Partitions: s.Partitions, Framing: s.Framing, HoldUnterminated: s.HoldUnterminated}
		return s, time.Duration(reply.DirLeaseNs), nil
	})
	return s, wrap(err, "topic.lookup", d.Name)
}

// UnchangedUntil returns a time before which no drop, chmod or chown of the topic returns. It asks nobody:
// [Topics.Topic] and [Topics.LeasedSettings] extend the time, which may be zero.
func (t *Topics) UnchangedUntil(d Descriptor) time.Time {
	_, until := t.leasedTopics.Peek(d.ID)
	return t.unchangedUntil(d, until)
}

func (t *Topics) unchangedUntil(d Descriptor, lease time.Time) time.Time {
	if m, ok := t.meta.(*Meta); ok {
		return m.unchangedUntil(d, lease)
	}
	return time.Time{}
}

// LeasedGroup is [Topics.LeasedSettings] for a consumer group. No change of its settings or of d returns before the
// time, which may be zero.
func (t *Topics) LeasedGroup(ctx context.Context, d Descriptor, group string) (GroupSettings, time.Time, error) {
	if !utf8.ValidString(group) || t.c.cfg.Formats.Check(dc.Format012) != nil {
		// A leader of 0.11 would ignore the name.
		s, err := t.GroupSettings(ctx, d, group)
		return s, time.Time{}, err
	}
	s, until, err := t.leasedGroups.Get(groupName{d.ID, group}, func() (GroupSettings, time.Duration, error) {
		reply, err := t.stat(ctx, d, d.Group, statOptions{dirLease: true, group: group})
		return groupSettingsOf(reply.GetGroup()), time.Duration(reply.GetDirLeaseNs()), err
	})
	return s, t.unchangedUntil(d, until), wrap(err, "topic.group", groupPath(d, group))
}

// LeasedStat is [Topics.Stat] with a short lease: no partition grows before the time, which may be zero.
func (t *Topics) LeasedStat(ctx context.Context, d Descriptor) (TopicStat, time.Time, error) {
	asked := time.Now()
	st, leased, err := t.statAll(ctx, d, statOptions{shortLease: true})
	if err != nil || !leased {
		return st, time.Time{}, err
	}
	return st, asked.Add(leaseclock.Usable(dc.ShortLease)), nil
}
