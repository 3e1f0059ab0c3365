package topic

import (
	"bytes"
	"iter"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/tuple"
)

// A Phase is where a [Flight] is. The numbers are stored.
type Phase uint64

// The phases.
const (
	Done     Phase = iota // only in a command: it is a flight no more
	Waiting               // for a reader, or for an older message with its key
	Leased                // to a reader, for HoldMs
	Resting               // given back, and not to be delivered for HoldMs
	Rejected              // given back after its last delivery: a dead letter that is not sent yet
	TimedOut              // the same, after its last lease has run out
	// Prefetched is Leased, but the reader's program is not known to have read the message. If the lease runs out,
	// the delivery is not counted. It needs the format of 0.12.
	Prefetched
)

// Held tells whether a reader has a lease on a flight in this phase.
func (p Phase) Held() bool { return p == Leased || p == Prefetched }

// A Flight is a message that a consumer group's cursor has passed and that is not done with.
type Flight struct {
	Offset     uint64
	Phase      Phase
	Priority   uint64
	Key        uint64 // flights with the same are delivered one after the other; 0: none
	Deliveries uint64
	Lease      uint64 // of the last delivery
	Token      uint64 // of the request that took it
	HoldMs     uint64
}

func (f *Flight) fields() fields {
	return fields{&f.Offset, (*uint64)(&f.Phase), &f.Priority, &f.Key, &f.Deliveries, &f.Lease, &f.Token, &f.HoldMs}
}

// Append encodes the flight, for a command.TopicDeal.
func (f *Flight) Append(dst []byte) []byte { return f.fields().append(dst) }

// eachFlight yields encoded flights, each with its own bytes.
func eachFlight(b []byte) iter.Seq2[Flight, []byte] {
	return func(yield func(Flight, []byte) bool) {
		var f Flight
		for all := f.fields(); len(b) > 0; {
			rest := all.take(b)
			if !yield(f, b[:len(b)-len(rest)]) {
				return
			}
			b = rest
		}
	}
}

// pageOffsets is how many consecutive offsets share a row of flights.
const pageOffsets = 64

func flightsKey(topic, group uint64, c *command.TopicCursor) []byte {
	return key(rowFlights, topic, group, uint64(c.Partition), c.Epoch)
}

// Flights yields those of one cursor of a consumer group, by offset.
func Flights(rd storage.Reader, topic, group uint64, c *command.TopicCursor) iter.Seq[Flight] {
	return func(yield func(Flight) bool) {
		for _, page := range rd.Scan(under(flightsKey(topic, group, c))) {
			for f := range eachFlight(page) {
				if !yield(f) {
					return
				}
			}
		}
	}
}

// storeFlights puts changed flights, which come by offset, into their rows.
func (s *step) storeFlights(prefix, changed []byte) {
	var (
		k      []byte
		number uint64
		page   [pageOffsets][]byte
	)
	flush := func() {
		if row := bytes.Join(page[:], nil); len(row) > 0 {
			s.Set(k, row)
		} else if k != nil {
			s.Delete(k)
		}
		clear(page[:])
	}
	for f, encoded := range eachFlight(changed) {
		if k == nil || f.Offset/pageOffsets != number {
			flush()
			number = f.Offset / pageOffsets
			k = tuple.AppendUint(bytes.Clone(prefix), number)
			row, _ := s.Get(k)
			for old, encoded := range eachFlight(row) {
				page[old.Offset%pageOffsets] = encoded
			}
		}
		if f.Phase == Done {
			encoded = nil
		}
		page[f.Offset%pageOffsets] = encoded
	}
	flush()
}
