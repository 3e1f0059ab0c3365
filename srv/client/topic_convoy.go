package client

import (
	"context"
	"errors"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/storage/batch"
	"missingos/storage/command"
)

// travels tells whether a publish may share a command with others: a small one to one partition, about which nothing else is said.
func (p *packing) travels() bool {
	if len(p.parts) != 1 || p.viaHome || p.bytes > convoyPutBytes {
		return false
	}
	return p.parts[0].DelayMs == 0 && p.parts[0].DueMs == 0
}

// publishWithOthers appends the one part of p, with those of other callers if a call is under way, and gives its offset.
func (t *Topics) publishWithOthers(ctx context.Context, p *packing) (int64, error) {
	l, part := p.own, p.parts[0]
	key := convoyKeyOf(ctx, l.d.ID, dc.GroupID(part.Group))
	key.version = l.set.Version
	offset, err := t.publishes.ask(ctx, t.c, key, part, p.bytes, func() (*int64, error) {
		offsets, err := t.publishParts(ctx, key, []*command.TopicPart{part})
		if err != nil {
			return nil, err
		}
		return &offsets[0], nil
	})
	if errors.Is(err, dc.Interrupted) {
		return 0, mayHaveHappened(err)
	}
	if err != nil {
		return 0, err
	}
	return *offset, nil
}

func (t *Topics) publishParts(ctx context.Context, key convoyKey, parts []*command.TopicPart) ([]int64, error) {
	results, err := t.change(ctx, key.group, &command.TopicCommand{
		Topic: key.table, Op: &command.TopicCommand_Publish{Publish: &command.TopicPublish{SettingsVersion: key.version, Parts: parts}},
	})
	return results[key.group].GetOffsets(), err
}

// sendPublishes joins the parts of a partition into one batch, which is one record of its log. Offsets depend on who is in it, so all attempts have the same
// messages, also of a caller that leaves meanwhile.
func (t *Topics) sendPublishes(ctx context.Context, key convoyKey, aboard func() []*command.TopicPart) ([]*int64, error) {
	parts := aboard()
	joined, places, err := joinParts(parts)
	if err != nil || len(joined) == 0 {
		return nil, err
	}
	first, err := t.publishParts(ctx, key, joined)
	if err != nil {
		return nil, err
	}
	offsets := make([]*int64, len(parts))
	for i, at := range places {
		if offset := first[at.part]; offset < 0 {
			offsets[i] = &offset
		} else {
			offsets[i] = new(offset + int64(at.index))
		}
	}
	return offsets, nil
}

// joinParts passes over nil parts. It tells for each of the others where its first message is.
func joinParts(parts []*command.TopicPart) (joined []*command.TopicPart, places []packed, err error) {
	var builders []batch.Builder
	open := map[uint32]int{}
	places = make([]packed, len(parts))
	for i, part := range parts {
		if part == nil {
			continue
		}
		n, ok := open[part.Partition]
		if !ok || builders[n].Full() {
			head, _ := batch.ReadHead(part.Batch) // Each says what is wrong
			n, open[part.Partition] = len(joined), len(joined)
			builders = append(builders, batch.Builder{Head: batch.Head{Framing: head.Framing}})
			joined = append(joined, &command.TopicPart{Topic: part.Topic, Partition: part.Partition, Group: part.Group})
		}
		places[i] = packed{int32(n), int32(builders[n].Count)}
		if err := batch.Each(part.Batch, 0, func(m *message.Message) bool { builders[n].Add(m); return true }); err != nil {
			return nil, nil, err
		}
	}
	for n, part := range joined {
		part.Batch = builders[n].Finish(true)
	}
	return joined, places, nil
}
