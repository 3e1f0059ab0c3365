package client

import (
	"context"
	"errors"

	"missingos/srv/dc"
	"missingos/storage/batch"
	"missingos/storage/command"
)

// travels tells whether a publish may share a command with others: a small one to one partition, about which nothing else is said.
func (p *packing) travels() bool {
	if len(p.parts) != 1 || p.viaHome || p.builders[0].Bytes() > convoyPutBytes {
		return false
	}
	return p.parts[0].DelayMs == 0 && p.parts[0].DueMs == 0
}

// publishWithOthers appends the one part of p, with those of other callers if a call is under way, and gives its offset.
func (t *Topics) publishWithOthers(ctx context.Context, p *packing) (int64, error) {
	l, part := p.own, p.parts[0]
	key := convoyKeyOf(ctx, l.d.ID, dc.GroupID(part.Group))
	key.version = l.set.Version
	offset, err := t.publishes.ask(ctx, t.c, key, p, p.builders[0].Bytes(), func() (*int64, error) {
		offsets, err := t.sendPublishes(ctx, key, func() []*packing { return []*packing{p} })
		if err != nil {
			return nil, err
		}
		return offsets[0], nil
	})
	if errors.Is(err, dc.Interrupted) {
		return 0, mayHaveHappened(err)
	}
	if err != nil {
		return 0, err
	}
	return *offset, nil
}

// sendPublishes joins the parts of a partition into one batch, which is one record of its log. Offsets depend on who is in it, so all attempts have the same
// messages, also of a caller that leaves meanwhile.
func (t *Topics) sendPublishes(ctx context.Context, key convoyKey, aboard func() []*packing) ([]*int64, error) {
	joined, places := joinParts(aboard())
	if len(joined) == 0 {
		return nil, nil
	}
	results, err := t.change(ctx, key.group, &command.TopicCommand{
		Topic: key.table, Op: &command.TopicCommand_Publish{Publish: &command.TopicPublish{SettingsVersion: key.version, Parts: joined}},
	})
	if err != nil {
		return nil, err
	}
	first, offsets := results[key.group].Offsets, make([]*int64, len(places))
	for i, at := range places {
		if offset := first[at.part]; offset < 0 {
			offsets[i] = &offset
		} else {
			offsets[i] = new(offset + int64(at.index))
		}
	}
	return offsets, nil
}

// joinParts passes over nil packings. It tells for each of the others where its first message is.
func joinParts(all []*packing) (joined []*command.TopicPart, places []packed) {
	var builders []batch.Builder
	open := map[uint32]int{}
	places = make([]packed, len(all))
	for i, p := range all {
		if p == nil {
			continue
		}
		part, own := p.parts[0], &p.builders[0]
		n, ok := open[part.Partition]
		if !ok || builders[n].Full() {
			n, open[part.Partition] = len(joined), len(joined)
			builders = append(builders, batch.Builder{Head: batch.Head{Framing: own.Framing}})
			joined = append(joined, &command.TopicPart{Topic: part.Topic, Partition: part.Partition, Group: part.Group})
		}
		places[i] = packed{int32(n), int32(builders[n].Count)}
		builders[n].Join(own)
	}
	for n, part := range joined {
		part.Batch = builders[n].Finish(true)
	}
	return joined, places
}
