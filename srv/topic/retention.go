package topic

import (
	"context"
	"errors"
	"time"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// tendAfter is how long after it has grown a topic is looked at, and the least time between two looks.
const tendAfter = time.Second

func (t *term) tendByLocked(id uint64, at time.Time) {
	if was, ok := t.untended[id]; !ok || at.Before(was) {
		t.untended[id] = at
		t.tending.ring()
	}
}

// tend applies retention and compaction to the topics whose time it is. Nothing is read while none is due.
func (t *term) tend(ctx context.Context) (time.Duration, error) {
	due, wait := t.dueTopics()
	for _, id := range due {
		again, err := t.tendTopic(ctx, id)
		if errors.Is(err, dc.NotFound) {
			again, err = never, nil
		}
		t.reportWork(ctx, id, "apply a topic's retention", err)
		if err == nil && again == never {
			continue
		}
		if err != nil && ctx.Err() == nil {
			t.log.Warn("cannot apply a topic's retention, or list it in the trash", "topic", id, "err", err)
			again = reportEvery
		}
		t.mu.Lock()
		t.tendByLocked(id, time.Now().Add(max(again, tendAfter)))
		t.mu.Unlock()
	}
	if len(due) > 0 {
		wait = 0
	}
	return wait, nil
}

func (t *term) dueTopics() (due []uint64, wait time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now, wait := time.Now(), never
	for id, at := range t.untended {
		if at.After(now) {
			wait = min(wait, at.Sub(now))
			continue
		}
		due = append(due, id)
		delete(t.untended, id)
	}
	return due, wait
}

// A plot is a partition that is being tended.
type plot struct {
	*term
	topic     uint64
	partition uint32
	set       *command.TopicSettings
}

func (p plot) read(fn func(storage.Reader, *topic.Partition) error) error {
	return p.replica.Local(inTopic(p.topic, func(rd storage.Reader, _ *command.TopicState) error {
		return fn(rd, topic.ReadPartition(rd, p.topic, p.partition))
	}))
}

// ago is the time of the log's clock so many milliseconds before now, and 0 at the earliest.
func (t *term) ago(ms uint64) uint64 {
	now := uint64(t.replica.Clock())
	return now - min(now, ms)
}

// tendTopic tells when there will be more to do even if nothing is published.
func (t *term) tendTopic(ctx context.Context, id uint64) (time.Duration, error) {
	p := plot{term: t, topic: id}
	err := t.replica.Local(inTopic(id, func(_ storage.Reader, st *command.TopicState) error {
		p.set = st.Settings
		return nil
	}))
	if errors.Is(err, dc.NotFound) {
		return never, t.reportTrashed(ctx, id)
	}
	again := never
	if err != nil || !topic.Tended(p.set) {
		return again, err
	}
	for _, step := range []func(plot, context.Context) (time.Duration, error){plot.trim, plot.compact} { // first all that makes room
		for _, p.partition = range topic.Local(p.set, t.replica.Group()) {
			wait, err := step(p, ctx)
			if err != nil {
				return 0, err
			}
			again = min(again, wait)
		}
	}
	return again, nil
}

// trim removes the batches that are too old, and those without which there are still enough bytes.
func (p plot) trim(ctx context.Context) (again time.Duration, err error) {
	var c *command.TopicTrim
	again = never
	err = p.read(func(rd storage.Reader, part *topic.Partition) error {
		l, surplus := part.Oldest(), uint64(0)
		if p.set.RetentionBytes > 0 {
			have, share := part.Clean.Bytes()+part.Head.Bytes(), max(1, p.set.RetentionBytes/uint64(max(1, len(p.set.Groups))))
			surplus = have - min(have, share)
		}
		oldest, to := p.ago(p.set.RetentionMs), l.Next
		for r := range l.Records(rd, func(m topic.Mark) bool {
			return m.Byte <= l.First.Byte+surplus || p.set.RetentionMs > 0 && m.TimeMs < oldest
		}) {
			if to = r.At; p.set.RetentionMs > 0 {
				again = p.until(r.TimeMs + p.set.RetentionMs)
			}
			break
		}
		if to.Messages > l.First.Messages {
			c = &command.TopicTrim{Partition: p.partition, Log: l.ID, Mark: to.Encode(), SettingsVersion: p.set.Version}
		}
		return nil
	})
	if err != nil || c == nil {
		return again, err
	}
	_, err = p.decide(ctx, &command.TopicCommand{Topic: p.topic, Op: &command.TopicCommand_Trim{Trim: c}})
	return 0, err
}

// deleteBefore has a partition begin at the offset that a client asks for; dc.Range if that is beyond its end. It takes
// a command for each of the partition's two logs, and may be repeated.
func (t *term) deleteBefore(ctx context.Context, id uint64, asked *command.TopicTrim) error {
	if asked.GetLog() != 0 || len(asked.GetMark()) > 0 || asked.GetFirst() == 0 {
		return dc.Errorf(dc.Denied, "", "", "a client can trim a partition only to an offset")
	}
	if err := t.cfg.Formats.Check(dc.Format014); err != nil {
		return err
	}
	for {
		var c *command.TopicTrim
		err := t.replica.View(ctx, inTopic(id, func(rd storage.Reader, st *command.TopicState) error {
			p := topic.ReadPartition(rd, id, asked.Partition)
			if asked.First > p.Next() {
				return dc.Errorf(dc.Range, "", "", "partition %d ends at offset %d", asked.Partition, p.Next())
			}
			l := p.Oldest()
			if to := l.Find(rd, topic.AtOffset(asked.First)); to.Messages > l.First.Messages || asked.First > p.First {
				c = &command.TopicTrim{
					Partition: asked.Partition, First: asked.First, Log: l.ID, Mark: to.Encode(),
					SettingsVersion: st.Settings.Version,
				}
			}
			return nil
		}))
		if err != nil || c == nil {
			return err
		}
		_, err = t.decide(ctx, &command.TopicCommand{Topic: id, Op: &command.TopicCommand_Trim{Trim: c}})
		if err != nil && !errors.Is(err, dc.Conflict) {
			return err
		}
	}
}
