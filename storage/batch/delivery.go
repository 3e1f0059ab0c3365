package batch

import (
	"encoding/binary"

	"missingos/srv/dc/message"
)

// A Delivery is what a reader of a queue is told beside a message.
type Delivery struct {
	Lease uint64
	Count uint32 // of the message's deliveries, with this one
}

// AppendDelivery appends one: partition, offset, time, lease and count as uvarints, and the message.
func AppendDelivery(dst []byte, d Delivery, m *message.Message) []byte {
	for _, n := range [...]uint64{uint64(m.Partition), m.Offset, uint64(m.TimeMs), d.Lease, uint64(d.Count)} {
		dst = binary.AppendUvarint(dst, n)
	}
	return appendMessage(dst, m, 0)
}

// EachDelivery calls fn for those that were appended to b. The Message is used again for the next; its slices are parts of b. dc.Invalid if one does not decode.
func EachDelivery(b []byte, fn func(Delivery, *message.Message)) error {
	var m message.Message
	for d := (decoder{b: b}); len(d.b) > 0; {
		partition, offset, timeMs := d.number(), d.number(), d.number()
		delivery := Delivery{Lease: d.number(), Count: uint32(d.number())}
		if d.message(&m); d.bad {
			return errDamaged
		}
		m.Partition, m.Offset, m.TimeMs = uint32(partition), offset, int64(timeMs)
		fn(delivery, &m)
	}
	return nil
}
