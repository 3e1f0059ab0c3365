package topic

import (
	"context"
	"crypto/sha256"
	"errors"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

const (
	compactKeys = 1 << 20      // that one compaction holds in memory; the log after them is for the next
	draftBytes  = 512 * dc.KiB // read from one view, and written by one command, about
	// A compaction rewrites all that the last has left. Unless that is less than cheapBytes it waits until there is as much again, so that a
	// message is rewritten twice on average, or for compactAtLeastEvery.
	cheapBytes          = 4 * dc.MiB
	compactAtLeastEvery = 24 * time.Hour
	// noRoomPause follows a draft that the disk had no room for: each attempt has writers refused for a moment.
	noRoomPause = 10 * time.Minute
)

// A compaction rewrites a partition up to a mark with the last message of each key.
type compaction struct {
	plot
	from   uint64 // the first offset that was never compacted
	end    topic.Mark
	latest map[keySum]uint64 // offsets, of what is new since the last compaction
}

type keySum [16]byte

func sumOf(key []byte) keySum {
	sum := sha256.Sum256(key)
	return keySum(sum[:])
}

// compact does one if it is due, and tells when the next is.
func (p plot) compact(ctx context.Context) (again time.Duration, err error) {
	if p.set.CompactMs == 0 {
		return never, nil
	}
	if wait := time.Until(p.noDraftUntil); wait > 0 {
		return wait, nil
	}
	c := &compaction{plot: p, latest: map[keySum]uint64{}}
	err = p.read(func(rd storage.Reader, part *topic.Partition) error {
		c.from, again = part.Head.First.Offset, c.plan(rd, part)
		return nil
	})
	if err != nil || again > 0 {
		return again, err
	}
	if err := c.findLatest(ctx); err != nil {
		return 0, err
	}
	if err = c.rewrite(ctx); errors.Is(err, dc.NoSpace) {
		p.noDraftUntil = time.Now().Add(noRoomPause)
		_, emptied := c.step(replica.Freeing(ctx), &command.TopicCompact{})
		err = errors.Join(err, emptied)
	}
	return 0, err
}

// plan sets the end and tells how long it is until the compaction is due. Its oldest message waits twice the age that is set, so that each
// compaction gets the messages of as long a time.
func (c *compaction) plan(rd storage.Reader, part *topic.Partition) time.Duration {
	head, age, wait := &part.Head, c.set.CompactMs, never
	for oldest := range head.Records(rd, topic.AtOffset(0)) {
		wait = c.until(oldest.TimeMs + 2*age)
		break
	}
	if wait != never && part.Clean.Bytes() >= cheapBytes {
		earliest := wait
		wait += compactAtLeastEvery
		if within := c.set.CompactWithinMs; within > 0 {
			wait = min(wait, earliest+time.Duration(within-min(within, 2*age))*time.Millisecond)
		}
		for enough := range head.Records(rd, topic.AtByte(head.First.Byte+part.Clean.Bytes())) {
			wait = min(wait, max(earliest, c.until(enough.TimeMs+age)))
			break
		}
	}
	c.end = head.Find(rd, topic.AtTime(c.ago(age)+1))
	return wait
}

// walk hands fn the records from an offset to the end, some at a time and outside of any view.
func (c *compaction) walk(ctx context.Context, from uint64, fn func([]topic.Record) error) error {
	for ctx.Err() == nil {
		var some []topic.Record
		err := c.read(func(rd storage.Reader, part *topic.Partition) error {
			size := 0
			for r := range part.Records(rd, topic.AtOffset(from)) {
				if r.Offset >= c.end.Offset || size >= draftBytes || len(some) == fetchRecords {
					break
				}
				some, from, size = append(some, *r), r.Offset+r.Span, size+len(r.Batch)
			}
			return nil
		})
		if err != nil || len(some) == 0 {
			return err
		}
		if err := fn(some); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (c *compaction) findLatest(ctx context.Context) error {
	return c.walk(ctx, c.from, func(records []topic.Record) error {
		for _, r := range records {
			if len(c.latest) >= compactKeys {
				c.end = r.At
				break
			}
			err := batch.Each(r.Batch, r.Offset, func(m *message.Message) bool {
				if m.HasKey() {
					c.latest[sumOf(m.Key)] = m.Offset
				}
				return true
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *compaction) rewrite(ctx context.Context) error {
	begun, err := c.step(ctx, &command.TopicCompact{})
	if err != nil {
		return err
	}
	next, size := &command.TopicCompact{Draft: begun.Draft}, 0
	err = c.walk(ctx, 0, func(records []topic.Record) error {
		for _, r := range records {
			kept, err := c.survivors(r)
			if kept != nil {
				next.Records, size = append(next.Records, &command.TopicRecord{Offset: r.Offset, TimeMs: r.TimeMs, Batch: kept}), size+len(kept)
			}
			if err == nil && (size >= draftBytes || len(next.Records) == fetchRecords) {
				_, err = c.step(ctx, next)
				next.Records, size = nil, 0
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		next.Mark = c.end.Encode()
		_, err = c.step(ctx, next)
	}
	return err
}

// step is not [term.decide]: a draft takes room before it makes any, and must not take the reserve.
func (c *compaction) step(ctx context.Context, step *command.TopicCompact) (*command.TopicResult, error) {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	step.Partition, step.SettingsVersion, step.HeadOffset = c.partition, c.set.Version, c.from
	return c.propose(ctx, dc.RequestID{}, &command.TopicCommand{Topic: c.topic, Op: &command.TopicCommand_Compact{Compact: step}})
}

// survivors gives a batch of the messages of r that stay; nil if none does. A tombstone stays long enough for
// readers to learn that its key is gone.
func (c *compaction) survivors(r topic.Record) ([]byte, error) {
	b := batch.Builder{Head: batch.Head{Framing: r.Framing}}
	tombstoneMs := max(c.set.TombstoneMs, uint64(dc.TopicTombstoneAge.Milliseconds()))
	tombstonesGo := r.TimeMs < c.ago(c.set.CompactMs+tombstoneMs)
	err := batch.Each(r.Batch, r.Offset, func(m *message.Message) bool {
		if !m.HasKey() || c.latest[sumOf(m.Key)] <= m.Offset && (!m.Deletes() || !tombstonesGo) {
			b.Skip(m.Offset - r.Offset - b.Span)
			b.Add(m)
		}
		return true
	})
	if err != nil || b.Count == 0 {
		return nil, err
	}
	return b.Finish(true), nil
}
