package topic

import (
	"bytes"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// What a coordinator of Kafka's consumer groups leaves to the next (docs/design/kafka.md#consumer-groups).

// Members returns the stored members of all groups.
func Members(rd storage.Reader) (all []*command.KafkaMember) {
	for _, value := range rd.Scan(under(key(rowMember))) {
		m := &command.KafkaMember{}
		codec.Decode(bytes.Clone(value), m)
		all = append(all, m)
	}
	return all
}

func (s *step) saveMembers(c *command.TopicSaveMembers) error {
	var epoch uint64
	fields{&epoch}.load(s, key(rowEpoch))
	if c.Epoch != epoch {
		return dc.Errorf(dc.Stale, "", "", "Kafka's consumer groups have a later coordinator")
	}
	for _, id := range c.Remove {
		s.Delete(append(key(rowMember), id...))
	}
	for _, m := range c.Put {
		s.Set(append(key(rowMember), m.Id...), codec.Encode(m))
	}
	return nil
}

// noteStarts records the ends of the empty partitions when a generation begins. A member without a commit starts there,
// whether it wants the oldest message or the next one. It also records the starts that the coordinator has seen.
func (s *step) noteStarts(g *command.TopicGroup, c *command.TopicCommit, local []uint32) {
	if g.Membership != c.Membership {
		g.Membership, g.Starts = c.Membership, nil
	}
	for _, seen := range c.Starts {
		start := &command.TopicOffset{Partition: seen.Partition, Offset: seen.Offset}
		same := func(o *command.TopicOffset) bool { return o.Partition == seen.Partition }
		if at := slices.IndexFunc(g.Starts, same); at >= 0 {
			start.Offset = min(start.Offset, g.Starts[at].Offset)
		}
		g.Starts = append(slices.DeleteFunc(g.Starts, same), start)
	}
	for _, n := range local {
		if slices.ContainsFunc(g.Starts, func(o *command.TopicOffset) bool { return o.Partition == n }) {
			continue
		}
		if p := ReadPartition(s, s.topic, n); p.First == p.Next() {
			g.Starts = append(g.Starts, &command.TopicOffset{Partition: n, Offset: int64(p.First), Stamp: c.Stamp})
		}
	}
}
