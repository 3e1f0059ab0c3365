package topic

import (
	"bytes"
	"iter"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// This file is for reading one topic from a backup, of whose rows only those are kept that it needs.

// NeededFor tells whether a row is needed for a topic's state, partitions and consumer groups, or by this file.
func NeededFor(topic uint64) func(k []byte) bool {
	id, delayed := key(rowTopic, topic)[1:], key(rowDelayed, topic)
	return func(k []byte) bool {
		switch k[0] {
		case rowTopic, rowDropped, rowPartition, rowDelayed, rowGroup, rowFlights, rowOffset:
			return bytes.HasPrefix(k[1:], id)
		case rowTimer:
			_, row := splitKey(k)
			return bytes.HasPrefix(row, delayed)
		}
		return k[0] == rowOutbox || k[0] == rowParcel || k[0] == rowInbox || k[0] == rowDroppedSet
	}
}

// Unlogged yields the parts of a topic that a group has and that are in no log yet: those in its outboxes that the
// other groups of all have not received, and then the delayed ones, with their DueMs.
func Unlogged(g storage.GroupState, topic uint64, all []storage.GroupState) iter.Seq[*command.TopicPart] {
	return func(yield func(*command.TopicPart) bool) {
		for _, to := range all {
			o := loadOutbox(g, uint64(to.Group))
			for n := max(o.first, inbox(to, uint64(g.Group))); n < o.next; n++ {
				parcel := &command.TopicCommand{}
				load(g, key(rowParcel, uint64(to.Group), n), parcel)
				for _, part := range parcel.GetPublish().GetParts() {
					if part.Topic == topic && !yield(part) {
						return
					}
				}
			}
		}
		for timer := range g.Scan(under(key(rowTimer))) {
			dueMs, row := splitKey(timer)
			if value, ok := g.Get(row); ok && bytes.HasPrefix(row, key(rowDelayed, topic)) {
				part := &command.TopicPart{}
				codec.Decode(value, part)
				if part.DueMs = dueMs; !yield(part) {
					return
				}
			}
		}
	}
}

// Finished returns the offset below which a consumer group is done with all messages of a partition.
func Finished(rd storage.Reader, topic uint64, g *command.TopicGroup, partition uint32) uint64 {
	c := Cursor(g.Progress, partition)
	offset := c.Next
	for _, backlog := range c.Backlogs {
		offset = min(offset, backlog.Next)
	}
	for f := range Flights(rd, topic, g.Id, c) {
		return min(offset, f.Offset)
	}
	return offset
}
