package records

import (
	"fmt"
	"hash/crc32"
	"iter"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// Positions in a batch.
const (
	lengthEnd   = 12 // its length counts from here
	magicAt     = 16 // also in the older formats
	checkedFrom = 21 // the CRC covers the rest

	// HeaderBytes is the size of a batch without records.
	HeaderBytes = 61
)

// The attributes of a batch.
const (
	codecBits        = 0x07
	appendTimeBit    = 0x08 // all records have the batch's greatest timestamp, which the broker has given
	transactionalBit = 0x10
	controlBit       = 0x20
)

const (
	magic       = 2
	noTimestamp = -1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A Batch is what a producer sends for one partition. Its Records are part of the request until it is decompressed.
type Batch struct{ kmsg.RecordBatch }

func refuse(kind *kerr.Error, format string, args ...any) error {
	return refusal{kind, fmt.Sprintf(format, args...)}
}

type refusal struct {
	kind *kerr.Error
	text string
}

func (r refusal) Error() string { return r.text }
func (r refusal) Unwrap() error { return r.kind }

// ErrTransaction refuses transactions with an error that clients do not retry.
var ErrTransaction = refuse(kerr.TransactionalIDAuthorizationFailed, "transactions are not supported")

var errTooLarge = refuse(kerr.MessageTooLarge,
	"the records of a batch exceed the limit of %d bytes (MaxKafkaLargeBatchBytes), whatever the topic's "+
		"max.message.bytes", dc.MaxKafkaLargeBatchBytes)

// Parse checks the header and the CRC of a batch. It does not look at the records.
func Parse(data []byte) (*Batch, error) {
	b := &Batch{}
	switch {
	case len(data) > magicAt && data[magicAt] < magic:
		b.Magic, b.ProducerID, b.Records = int8(data[magicAt]), -1, data
	case len(data) > magicAt && data[magicAt] != magic:
		return nil, refuse(kerr.UnsupportedForMessageFormat, "message format %d is not supported", data[magicAt])
	case len(data) < HeaderBytes || b.ReadFrom(data) != nil || int(b.Length) < HeaderBytes-lengthEnd:
		return nil, refuse(kerr.CorruptMessage, "the batch is cut off")
	case int(b.Length) != len(data)-lengthEnd:
		return nil, refuse(kerr.InvalidRecord, "a request must have exactly one batch for a partition")
	case uint32(b.CRC) != crc32.Checksum(data[checkedFrom:], castagnoli):
		return nil, refuse(kerr.CorruptMessage, "the CRC of the batch is wrong")
	case b.Attributes&controlBit != 0:
		return nil, refuse(kerr.InvalidRecord, "clients may not send control batches")
	case b.Attributes&transactionalBit != 0:
		return nil, ErrTransaction
	case b.NumRecords <= 0 || b.LastOffsetDelta != b.NumRecords-1:
		return nil, refuse(kerr.InvalidRecord, "the batch claims %d records with offsets 0 to %d",
			b.NumRecords, b.LastOffsetDelta)
	case b.Idempotent() && (b.ProducerEpoch < 0 || b.FirstSequence < 0):
		return nil, refuse(kerr.InvalidRecord, "the batch has a producer id without an epoch or a sequence number")
	case len(b.Records) > dc.MaxKafkaLargeBatchBytes:
		return nil, errTooLarge
	}
	return b, nil
}

// Idempotent tells whether the batch names its producer.
func (b *Batch) Idempotent() bool { return b.ProducerID >= 0 }

// Messages yields the records of a batch that is not compressed, all in the same Message. An error ends them, and may
// come after the last.
func (b *Batch) Messages() iter.Seq2[*message.Message, error] {
	return func(yield func(*message.Message, error) bool) {
		var m message.Message
		all := kbin.Reader{Src: b.Records}
		for i := range b.NumRecords {
			err := b.read(all.VarintBytes(), i, &m)
			if !yield(&m, err) || err != nil {
				return
			}
		}
		if len(all.Src) > 0 {
			yield(&m, refuse(kerr.InvalidRecord, "the batch has more than the %d records that it claims", b.NumRecords))
		}
	}
}

// read sets m to the record with an index.
func (b *Batch) read(record []byte, index int32, m *message.Message) error {
	r := kbin.Reader{Src: record}
	r.Int8() // no attribute is defined
	*m = message.Message{Headers: m.Headers[:0], TimestampMs: b.FirstTimestamp + r.Varlong()}
	delta := r.Varint()
	m.Key, m.Value = r.VarintBytes(), r.VarintBytes()
	headers := r.Varint()
	if headers > dc.MaxTopicHeaderBytes {
		return refuse(kerr.InvalidRecord, "record %d has more than %d headers (MaxTopicHeaderBytes)",
			index+1, dc.MaxTopicHeaderBytes)
	}
	for ; headers > 0 && r.Ok(); headers-- {
		name, value := r.VarintBytes(), r.VarintBytes()
		if r.Ok() && (name == nil || !utf8.Valid(name)) {
			return refuse(kerr.InvalidRecord, "the name of a header of record %d is not UTF-8", index+1)
		}
		m.Headers = append(m.Headers, message.Header{Name: string(name), Value: string(value), Null: value == nil})
	}
	if !r.Ok() || len(r.Src) > 0 || headers != 0 || delta != index {
		return refuse(kerr.InvalidRecord, "record %d of the batch is missing or malformed", index+1)
	}
	setFlags(m)
	return nil
}

// setFlags notes what a nil slice or a special timestamp of m means.
func setFlags(m *message.Message) {
	switch {
	case m.Value == nil:
		m.Flags |= message.NullValue
	case len(m.Value) == 0:
		m.Flags |= message.EmptyValue
	}
	switch {
	case m.Key == nil:
	case len(m.Key) == 0:
		m.Flags |= message.EmptyKey
	case !utf8.Valid(m.Key):
		m.Flags |= message.BinaryKey
	}
	switch m.TimestampMs {
	case 0:
		m.Flags |= message.ZeroTimestamp
	case noTimestamp:
		m.Flags, m.TimestampMs = m.Flags|message.NoTimestamp, 0
	}
	if len(m.Headers) > 0 && message.NeedsList(m.Headers) {
		m.Flags |= message.HeaderList
	}
}
