package topic

import (
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// keptReceipts is how many results of one group's parcels are kept. Who asks later learns only that it was applied.
const keptReceipts = 4 * dc.MaxInFlightPerClient

// An outbox is the parcels for one group that are not known to have arrived.
type outbox struct{ first, next, bytes uint64 }

func (o *outbox) fields() fields { return fields{&o.first, &o.next, &o.bytes} }

func loadOutbox(rd storage.Reader, to uint64) (o outbox) {
	o.fields().load(rd, key(rowOutbox, to))
	return o
}

// CheckOutboxes says dc.Again if too much waits for one of the groups.
func CheckOutboxes(rd storage.Reader, groups ...uint64) error {
	for _, g := range groups {
		if loadOutbox(rd, g).bytes >= dc.MaxTopicOutboxBytes {
			return dc.Errorf(dc.Again, "", "", "%d MiB wait for group %s, the limit (MaxTopicOutboxBytes); is it up? see dcctl status", dc.MaxTopicOutboxBytes/dc.MiB, dc.GroupID(g))
		}
	}
	return nil
}

// post leaves a command for another group, and a ticket in the result.
func (s *step) post(to uint64, c *command.TopicCommand) {
	o, parcel := loadOutbox(s, to), codec.Encode(c)
	s.Set(key(rowParcel, to, o.next), parcel)
	s.result.Tickets = append(s.result.Tickets, &command.TopicTicket{Group: to, Number: o.next})
	o.next++
	o.bytes += uint64(len(parcel))
	o.fields().store(s, key(rowOutbox, to))
	s.Emit(Posted{dc.GroupID(to)})
}

// Addressees lists the groups that this one has ever had a parcel for.
func Addressees(rd storage.Reader) (groups []dc.GroupID) {
	for k := range rd.Scan(under(key(rowOutbox))) {
		g, _ := splitKey(k)
		groups = append(groups, dc.GroupID(g))
	}
	return groups
}

// Parcels gives the oldest that wait for a group, as many as make one command, and the number of the first.
func Parcels(rd storage.Reader, to dc.GroupID) (first uint64, parcels [][]byte) {
	o, size := loadOutbox(rd, uint64(to)), 0
	for n := o.first; n < o.next && len(parcels) < stepRows; n++ {
		parcel, _ := rd.Get(key(rowParcel, uint64(to), n))
		if size += len(parcel); size > stepBytes && len(parcels) > 0 {
			break
		}
		parcels = append(parcels, parcel)
	}
	return o.first, parcels
}

func inbox(rd storage.Reader, from uint64) (next uint64) {
	fields{&next}.load(rd, key(rowInbox, from))
	return next
}

func (s *step) deliver(c *command.TopicDeliver) error {
	from, first := c.First.GetGroup(), c.First.GetNumber()
	next := inbox(s, from)
	if first > next {
		return dc.Errorf(dc.Invalid, "", "", "parcel %d of group %s has come before %d", first, dc.GroupID(from), next)
	}
	for ; next-first < uint64(len(c.Parcels)); next++ {
		parcel := &command.TopicCommand{}
		codec.Decode(c.Parcels[next-first], parcel)
		// One that is refused has nothing left to do here: what it is about is gone.
		inner := &step{Tx: s.Tx, group: s.group, topic: parcel.Topic, parcel: true}
		inner.indexTimestamps, inner.packTombstones = s.indexTimestamps, s.packTombstones
		result, _ := inner.run(parcel)
		s.Set(key(rowReceipt, from, next%keptReceipts), result)
	}
	fields{&next}.store(s, key(rowInbox, from))
	s.Emit(Received{dc.GroupID(from)})
	return nil
}

// Receipt gives the result of a parcel, an empty one if that is not kept any more; nil while it is not applied.
func Receipt(rd storage.Reader, from *command.TopicTicket) *command.TopicResult {
	next, result := inbox(rd, from.GetGroup()), &command.TopicResult{}
	if next <= from.GetNumber() {
		return nil
	}
	if next-from.GetNumber() <= keptReceipts {
		load(rd, key(rowReceipt, from.GetGroup(), from.GetNumber()%keptReceipts), result)
	}
	return result
}

func (s *step) delivered(last *command.TopicTicket) {
	o := loadOutbox(s, last.Group)
	for ; o.first <= last.Number && o.first < o.next; o.first++ {
		k := key(rowParcel, last.Group, o.first)
		parcel, _ := s.Get(k)
		o.bytes -= uint64(len(parcel))
		s.Delete(k)
	}
	o.fields().store(s, key(rowOutbox, last.Group))
}
