package topicfs

import (
	"context"
	"time"

	"missingos/srv/client"
)

// A leasingStore is a [Store] that can answer under leases, from memory.
type leasingStore interface {
	LeasedSettings(ctx context.Context, d client.Descriptor) (client.TopicSettings, error)
	LeasedGroup(ctx context.Context, d client.Descriptor, group string) (client.GroupSettings, time.Time, error)
	LeasedStat(ctx context.Context, d client.Descriptor) (client.TopicStat, time.Time, error)
	UnchangedUntil(d client.Descriptor) time.Time
}

var _ leasingStore = (*client.Topics)(nil)

// topicSettings has at least Partitions, Framing and HoldUnterminated.
func (t topic) topicSettings(ctx context.Context) (client.TopicSettings, error) {
	if s, ok := t.store.(leasingStore); ok {
		return s.LeasedSettings(ctx, t.d)
	}
	return t.store.Settings(ctx, t.d)
}

func (t topic) groupSettings(ctx context.Context, name string) (_ client.GroupSettings, until time.Time, _ error) {
	if s, ok := t.store.(leasingStore); ok {
		return s.LeasedGroup(ctx, t.d, name)
	}
	settings, err := t.store.GroupSettings(ctx, t.d, name)
	return settings, until, err
}

// logStat tells how the partitions stand. With lease, it asks that they stay so for a moment.
func (t topic) logStat(ctx context.Context, lease bool) (_ client.TopicStat, until time.Time, _ error) {
	if s, ok := t.store.(leasingStore); ok && lease {
		return s.LeasedStat(ctx, t.d)
	}
	st, err := t.store.Stat(ctx, t.d)
	return st, until, err
}

func (t topic) unchangedUntil() time.Time {
	if s, ok := t.store.(leasingStore); ok {
		return s.UnchangedUntil(t.d)
	}
	return time.Time{}
}
