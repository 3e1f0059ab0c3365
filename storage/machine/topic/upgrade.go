package topic

import (
	"bytes"

	"missingos/srv/dc/message"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/machine/topic/legacy"
)

// Outdated gives the topic of version 1 that upgrade commands convert next, and the bytes of its log that are left; false if there is none. Until then no other command
// of this version may be proposed.
func Outdated(rd storage.Reader) (topic, leftBytes uint64, ok bool) {
	topic, old := legacy.FirstTopic(rd)
	if old == nil {
		return 0, 0, false
	}
	return topic, old.NextByte - max(old.FirstByte, ReadPartition(rd, topic, 0).Head.Next.Byte), true
}

// upgrade converts some of a topic's log, or else one of its consumer groups, or else its record.
func (s *step) upgrade() {
	topic, old := legacy.FirstTopic(s)
	switch {
	case old == nil:
		return
	case old.Dropped:
		_ = s.drop(topic, false) // it has no record of this version yet
	case s.upgradeLog(topic, old) || s.upgradeGroup(topic):
		return
	default:
		s.storeTopic(topic, &command.TopicState{
			ConsumerGroups: old.Groups, Settings: &command.TopicSettings{RetentionMs: uint64(old.RetentionMs), RetentionBytes: old.RetentionBytes},
		})
	}
	for _, prefix := range legacy.Forget(s, topic) {
		s.discardRows(prefix)
	}
}

func (s *step) upgradeLog(topic uint64, old *command.TopicV1State) (did bool) {
	p := ReadPartition(s, topic, 0)
	if p.Head.ID == 0 {
		first := Mark{Offset: old.FirstOffset, Byte: old.FirstByte}
		p.First, p.Head.First, p.Head.Next = first.Offset, first, first
	}
	rows, size := 0, 0
	b := batch.Builder{OmitTimes: true}
	legacy.TakeBatches(s, topic, p.Head.Next.Byte, func(timeMs int64, lines []byte) bool {
		for line := range bytes.Lines(lines) {
			b.Add(&message.Message{Value: line[:len(line)-1]})
		}
		s.appendRecord(&p.Head, nil, p.Next(), uint64(timeMs), b.Finish(false))
		rows, size = rows+1, size+len(lines)
		return rows < stepRows && size < stepBytes
	})
	s.storePartition(topic, 0, p)
	return rows > 0
}

func (s *step) upgradeGroup(topic uint64) (did bool) {
	name, old := legacy.TakeGroup(s, topic)
	if old == nil {
		return false
	}
	cursor, visibility := &command.TopicCursor{Next: old.Cursor}, uint64(old.VisibilityMs)
	g := &command.TopicGroup{
		Id: newID(s), CreatedMs: uint64(old.CreatedMs),
		Settings: &command.TopicGroupSettings{
			VisibilityMs: &visibility, MaxDeliveries: &old.MaxDeliveries, Prefetch: new(uint32(1)),
			DeadLetter: &old.DeadLetterName, DeadLetterTopic: &old.DeadLetter, DeadLetterGroup: &s.group,
		},
		Progress: &command.TopicProgress{
			Cursors: []*command.TopicCursor{cursor}, LastLease: old.LastLease, Acked: old.Acked, Dead: old.Dead, Expired: old.Expired, Timed: old.InFlight > old.Returned,
		},
	}
	var flights []byte
	legacy.Flights(s, topic, old.Epoch, func(offset uint64, was *command.TopicV1Flight) {
		f := Flight{Offset: offset, Phase: Waiting, Deliveries: uint64(was.Deliveries)}
		if was.Lease != 0 {
			f.Phase, f.Lease, f.HoldMs = Leased, was.Lease, visibility
		}
		flights = f.Append(flights)
	})
	s.storeFlights(flightsKey(topic, g.Id, cursor), flights)
	s.Set(groupKey(topic, name), codec.Encode(g))
	return true
}
