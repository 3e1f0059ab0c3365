package kafka

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// A consumer asks for the same partitions again and again, and most have nothing new. So a connection keeps their
// bounds, and one call to each Raft group says which topics need a closer look.

const (
	// reuseFor is how soon a consumer of an idle topic learns that it has lost its rights. It gets nothing meanwhile.
	reuseFor = time.Minute
	// changedTimeout is how long a Raft group without a leader adds to boundsTimeout.
	changedTimeout = time.Second
)

// reuse takes the bounds from the last request for the topics that the client has read to their ends, if they are still
// the leaders'.
func (f *fetching) reuse(ctx context.Context) {
	idle := reading{}
	for name, t := range f.topics {
		if last := f.lastFetch[name]; last != nil && time.Since(last.asked) < reuseFor &&
			maps.EqualFunc(t.bounds, last.bounds, func(_, _ client.Bounds) bool { return true }) {
			*t, idle[name] = *last, t
		}
	}
	for _, s := range f.sources {
		if s.cursor.Offset != s.topic.bounds[s.cursor.Partition].Next {
			s.topic.asked = time.Time{}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, changedTimeout)
	defer cancel()
	idle.outdate(f.cfg.Topics.Changed(ctx, idle.known()))
	for _, t := range idle {
		if t.asked.IsZero() {
			t.d = client.Descriptor{} // another topic may have the name now
		}
	}
}

// remember keeps the topics without errors for the next request. For a single one that would save no call.
func (f *fetching) remember() {
	f.lastFetch = nil
	if f.finalized() && len(f.topics) > 1 && len(f.sources) <= dc.MaxKafkaPartitions {
		f.lastFetch = reading{}
		for name, t := range f.topics {
			if !t.asked.IsZero() {
				f.lastFetch[name] = t
			}
		}
	}
}

func (r reading) known() client.KnownBounds {
	known := make(client.KnownBounds, len(r))
	for _, t := range r {
		if !t.asked.IsZero() {
			known[t.d.ID] = t.bounds
		}
	}
	return known
}

// outdate has the bounds of some topics asked for again.
func (r reading) outdate(ids []uint64) {
	slices.Sort(ids)
	for _, t := range r {
		if _, found := slices.BinarySearch(ids, t.d.ID); found {
			t.asked = time.Time{}
		}
	}
}

// await returns when a partition has grown or failed, or when ctx ends.
func (f *fetching) await(ctx context.Context) {
	known := f.topics.known()
	if !f.finalized() {
		f.awaitEach(ctx)
		f.topics.outdate(slices.Collect(maps.Keys(known)))
		return
	}
	changed, err := f.cfg.Topics.AwaitChange(ctx, known)
	if err != nil { // the next request finds out whether it lasts
		<-ctx.Done()
	}
	f.topics.outdate(changed)
}

// awaitEach makes a call for each topic, as leaders of 0.13 need it.
func (f *fetching) awaitEach(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var running sync.WaitGroup
	for _, t := range f.topics {
		running.Go(func() {
			// A leader that has too many waiting readers is asked again by the next request.
			if err := f.cfg.Topics.AwaitGrowth(ctx, t.d, t.bounds); !errors.Is(err, dc.Busy) {
				cancel()
			}
		})
	}
	<-ctx.Done()
	running.Wait()
}
