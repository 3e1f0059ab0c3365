package client

import (
	"context"
	"errors"
	"hash/fnv"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// An Outgoing is a message to be published.
type Outgoing struct {
	message.Message
	*Handling // nil: none of that

	// Fate is what Publish has made of it. It sets Partition too, and with Appended the Offset.
	Fate Fate
	// Partitioned is set by Publish if its topic has more than one partition.
	Partitioned bool
}

// Handling is what may be said about a message beside its content.
type Handling struct {
	Topic       *Descriptor // another than that of the call
	ToPartition *uint32     // instead of the one that its key or its turn gives
	Delay       time.Duration
	Due         time.Time

	// Either of these makes a second publish of the message a Duplicate. They are remembered by the topic of the call.
	ID              string
	Producer        string
	Epoch, Sequence uint64 // of Producer: an older epoch is dc.Stale, a gap in the sequence dc.Invalid
}

// A Fate is what became of a message that was accepted.
type Fate uint8

// The fates.
const (
	Accepted Fate = iota // by another group, so long ago that it does not remember more
	Appended
	Delayed   // it gets an offset when it is due
	Duplicate // it was published before
	Discarded // its topic was dropped at the same time
)

// togetherBytes is the size from which the messages without keys of one publish stay together, and such publishes take turns: bulk is spread all the
// same, and nothing of it has to be forwarded.
const togetherBytes = 64 * dc.KiB

// Publish appends messages, all or none, and sets their fates. When it returns they are on the disks of a majority, and every reader sees them. It
// blocks while too much is under way. After dc.Unavailable all or none are published, unless its text says which.
func (t *Topics) Publish(ctx context.Context, d Descriptor, messages []Outgoing) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	for backoff := newBackoff(); ; {
		err := t.publish(ctx, d, messages, func(n int64) bool { return t.pending.Acquire(ctx, n) == nil })
		if !errors.Is(err, dc.Again) {
			return wrap(err, "topic.publish", d.Name)
		}
		if !backoff.Wait(ctx) {
			return dc.Errorf(dc.KindOf(ctx.Err()), "topic.publish", d.Name, "nothing was published: %v", err)
		}
	}
}

// TryPublish is Publish, but answers dc.Again where that would wait for room. Nothing is published then.
func (t *Topics) TryPublish(ctx context.Context, d Descriptor, messages []Outgoing) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	return wrap(t.publish(ctx, d, messages, t.pending.TryAcquire), "topic.publish", d.Name)
}

// Check tells what Publish would find wrong with the messages themselves.
func (t *Topics) Check(ctx context.Context, d Descriptor, messages []Outgoing) error {
	l, _, err := t.askHome(ctx, d)
	p := &packing{own: l, dry: true}
	if err == nil {
		err = t.pack(ctx, p, messages)
	}
	if err == nil {
		err = p.finish()
	}
	return wrap(err, "topic.publish", d.Name)
}

func (t *Topics) publish(ctx context.Context, d Descriptor, messages []Outgoing, acquire func(int64) bool) error {
	if len(messages) == 0 {
		return nil
	}
	size := 0
	for i := range messages {
		size += len(messages[i].Value) + 1
	}
	weight := pendingWeight(size)
	if !acquire(weight) {
		return errTooMuchPending
	}
	defer t.pending.Release(weight)
	return t.withLayout(ctx, d, func(l *layout) error {
		p := &packing{own: l, together: size >= togetherBytes, viaHome: !dc.FenceOf(ctx).IsZero()}
		if err := t.pack(ctx, p, messages); err != nil {
			return err
		}
		if p.travels() {
			offset, err := t.publishWithOthers(ctx, p)
			if err == nil {
				p.tell(messages, []int64{offset}, nil)
			}
			return err
		}
		if err := p.finish(); err != nil {
			return err
		}
		via := dc.GroupID(p.parts[0].Group)
		if p.viaHome {
			via = d.Group
		}
		results, err := t.change(ctx, via, &command.TopicCommand{
			Topic: d.ID, Op: &command.TopicCommand_Publish{Publish: p.publish()},
			Quotas: p.otherQuotas(),
		})
		if err == nil {
			p.tell(messages, results[via].Offsets, results)
		}
		return err
	})
}

// pendingWeight is what a publish counts towards dc.MaxTopicPendingBytes. Small ones count as so much that they are
// held back by that before the client's window is full.
func pendingWeight(sizeBytes int) int64 {
	return int64(min(max(sizeBytes, 2*dc.MaxTopicPendingBytes/dc.MaxInFlightPerClient), dc.MaxTopicPendingBytes))
}

var errTooMuchPending = dc.Errorf(dc.Again, "", "",
	"this node is publishing %d MiB already, the limit (MaxTopicPendingBytes)", dc.MaxTopicPendingBytes/dc.MiB)

// A packing sorts the messages of one publish into batches.
type packing struct {
	own      *layout
	others   map[uint64]*layout
	dry      bool // it is not going to be published, and takes no turns
	together bool
	turn     uint32 // the last that was taken, plus one
	viaHome  bool   // only the home can decide it
	large    bool   // one of its topics takes large messages
	timed    bool   // a message so far is to be delayed

	parts    []*command.TopicPart
	builders []batch.Builder // by part
	open     map[lane]int    // the last part of each partition
	places   []packed        // by message
}

type lane struct {
	topic     uint64
	partition uint32
}

type packed struct{ part, index int32 }

func (t *Topics) pack(ctx context.Context, p *packing, messages []Outgoing) error {
	if len(messages) > dc.MaxTopicPublish {
		return dc.Errorf(dc.TooLarge, "", "", "%d messages at once exceed the limit of %d (MaxTopicPublish)", len(messages), dc.MaxTopicPublish)
	}
	p.open, p.places = map[lane]int{}, make([]packed, len(messages))
	for i := range messages {
		m, h := messages[i].Message, messages[i].Handling
		if h == nil {
			h = &plain
		}
		l, err := t.target(ctx, p, h)
		if err == nil && m.Flags != 0 {
			err = t.c.cfg.Formats.Check(dc.Format013)
		}
		if err == nil && m.Flags&message.Unrestricted != 0 {
			err = t.c.cfg.Formats.Check(dc.Format014)
		}
		if err == nil {
			err = p.address(l, &m, h)
		}
		if err != nil {
			return dc.Errorf(dc.KindOf(err), "", "", "message %d: %w", i+1, err)
		}
		messages[i].Partitioned = l.partitions() > 1
		p.large = p.large || l.large()
		n := p.partFor(l, m.Partition, h)
		b := &p.builders[n]
		if p.timed = p.timed || h.Delay != 0 || !h.Due.IsZero(); b.Count == 0 && !p.timed && !p.viaHome { // with these, parts may be many and small
			b.Expect((len(messages)-i)/int(l.partitions()), &m)
		}
		p.places[i] = packed{int32(n), int32(b.Count)}
		b.Add(&m)
	}
	return nil
}

// finish gives the parts their batches.
func (p *packing) finish() error {
	for n, part := range p.parts {
		part.Batch = p.builders[n].Finish(true)
	}
	return topic.CheckPublish(p.publish())
}

func (p *packing) publish() *command.TopicPublish {
	return &command.TopicPublish{SettingsVersion: p.own.set.Version, Parts: p.parts, Large: p.large}
}

var plain Handling

// target gives the layout of a message's topic. That of another topic is asked for, since the group that decides cannot check it.
func (t *Topics) target(ctx context.Context, p *packing, h *Handling) (l *layout, err error) {
	if h.Topic == nil || h.Topic.ID == p.own.d.ID {
		return p.own, nil
	}
	if p.others == nil {
		p.others, p.viaHome = map[uint64]*layout{}, true
	}
	if l = p.others[h.Topic.ID]; l == nil {
		l, _, err = t.askHome(ctx, *h.Topic)
		p.others[h.Topic.ID] = l
	}
	return l, err
}

// address checks a message and gives it its key and partition.
func (p *packing) address(l *layout, m *message.Message, h *Handling) (err error) {
	if !m.HasKey() && l.set.Key != "" {
		if m.Key, err = message.Field(m.Value, l.set.Key); err != nil {
			return err
		}
	}
	switch {
	case !m.HasKey() && l.set.CompactMs > 0:
		return dc.Errorf(dc.Invalid, "", "", "the topic is compacted by key and the message has none: give it one in .dc/produce, or set `key json:.FIELD`")
	case h.ToPartition != nil && *h.ToPartition >= l.partitions():
		return noPartition(l, *h.ToPartition)
	case h.ToPartition != nil:
		m.Partition = *h.ToPartition
	case len(m.Key) > 0:
		m.Partition = partitionOfKey(m.Key, l.partitions())
	default:
		if !p.dry && (!p.together || p.turn == 0) {
			p.turn = l.turn.Add(1)
		}
		m.Partition = (p.turn - 1) % l.partitions()
	}
	if l.set.AppendTime {
		m.Stamp()
	}
	return m.CheckUpTo(message.Framing(l.set.Framing), l.messageLimit())
}

// partitionOfKey is the jump consistent hash (Lamping and Veach, 2014) of a key's FNV-1a: when partitions become more, a key stays or moves to
// a new one. It must never change.
func partitionOfKey(key []byte, partitions uint32) (p uint32) {
	h := fnv.New64a()
	_, _ = h.Write(key)
	for state, next := h.Sum64(), uint64(0); next < uint64(partitions); {
		p = uint32(next)
		state = state*2862933555777941757 + 1
		next = (next + 1) << 31 / (state>>33 + 1)
	}
	return p
}

// partFor gives the part that a message goes into: the last of its partition, unless either of them needs one to itself.
func (p *packing) partFor(l *layout, partition uint32, h *Handling) int {
	to, alone := lane{l.d.ID, partition}, h.ID != "" || h.Producer != ""
	delay, due := inMillis(h.Delay), uint64(max(0, h.Due.UnixMilli()))
	if n, ok := p.open[to]; ok && !alone && !p.builders[n].Full() && p.parts[n].DelayMs == delay && p.parts[n].DueMs == due {
		return n
	}
	n := len(p.parts)
	p.builders = append(p.builders, batch.Builder{Head: batch.Head{Framing: message.Framing(l.set.Framing)}})
	p.parts = append(p.parts, &command.TopicPart{
		Topic: l.d.ID, Partition: partition, Group: uint64(l.groupOf(partition)), DelayMs: delay, DueMs: due,
		Id: []byte(h.ID), Producer: []byte(h.Producer), Epoch: h.Epoch, Sequence: h.Sequence,
	})
	if p.open[to] = n; alone {
		delete(p.open, to)
		p.viaHome = true
	}
	return n
}

var fates = map[int64]Fate{topic.Forwarded: Accepted, topic.Delayed: Delayed, topic.Duplicate: Duplicate, topic.Discarded: Discarded}

// tell sets the fates from the offsets of the parts, and the receipts for those that were forwarded.
func (p *packing) tell(messages []Outgoing, offsets []int64, receipts map[dc.GroupID]*command.TopicResult) {
	for n, part := range p.parts {
		if r := receipts[dc.GroupID(part.Group)]; offsets[n] == topic.Forwarded && len(r.GetOffsets()) > 0 {
			offsets[n], r.Offsets = r.Offsets[0], r.Offsets[1:]
		}
	}
	for i, at := range p.places {
		m, first := &messages[i], offsets[at.part]
		if m.Partition = p.parts[at.part].Partition; first < 0 {
			m.Fate = fates[first]
		} else {
			m.Fate, m.Offset = Appended, uint64(first)+uint64(at.index)
		}
	}
}
