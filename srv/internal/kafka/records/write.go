package records

import (
	"encoding/binary"
	"hash/crc32"
	"math"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc/message"
)

// A Writer appends a batch without compression to a buffer. It begins another where the type of the timestamps changes,
// and for each timestamp that the topic has given.
type Writer struct {
	buf       []byte
	start     int // of the batch
	base      uint64
	compacted bool
	header    kmsg.RecordBatch
	earlier   int // messages in the batches before
}

// NewWriter begins a batch for messages from an offset on. In a compacted topic, every deletion has a null value.
func NewWriter(buf []byte, offset uint64, compacted bool) *Writer {
	return &Writer{
		buf: append(buf, make([]byte, HeaderBytes)...), start: len(buf), base: offset, compacted: compacted,
		header: kmsg.RecordBatch{
			PartitionLeaderEpoch: -1, Magic: magic, FirstTimestamp: noTimestamp, MaxTimestamp: noTimestamp,
			ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		},
	}
}

// WriterFor is [NewWriter] with the newest format that the clients of a version of Fetch know.
func WriterFor(version int16, buf []byte, offset uint64, compacted bool) *Writer {
	if format := int8(version / 2); format < magic { // magic 1 came with version 2, and magic 2 with version 4
		return &Writer{buf: buf, compacted: compacted, header: kmsg.RecordBatch{Magic: format}}
	}
	return NewWriter(buf, offset, compacted)
}

// Count returns how many messages were added.
func (w *Writer) Count() int { return w.earlier + int(w.header.NumRecords) }

func (w *Writer) nullValue(m *message.Message) bool {
	return m.Flags&message.NullValue != 0 || w.compacted && m.Deletes()
}

// Add appends a message. It returns false instead if the buffer would exceed limitBytes, or if the message's offset is
// too far from the first.
func (w *Writer) Add(m *message.Message, limitBytes int) bool {
	if w.header.Magic < magic {
		return w.addLegacy(m, limitBytes)
	}
	if w.header.NumRecords > 0 && !w.continues(m) {
		return w.addToNext(m, limitBytes)
	}
	base, firstMs := w.base, w.header.FirstTimestamp
	if w.header.NumRecords == 0 {
		base, firstMs = m.Offset, m.Timestamp()
	}
	if m.Offset-base > math.MaxInt32 {
		return false
	}
	delta, deltaMs := int32(m.Offset-base), m.Timestamp()-firstMs
	size := 1 + kbin.VarlongLen(deltaMs) + kbin.VarintLen(delta) + fieldBytes(len(m.Key)) + fieldBytes(len(m.Value)) +
		kbin.VarintLen(int32(len(m.Headers)))
	for _, h := range m.Headers {
		size += fieldBytes(len(h.Name)) + fieldBytes(len(h.Value))
	}
	if len(w.buf)+fieldBytes(size) > limitBytes {
		return false
	}
	buf := append(kbin.AppendVarint(w.buf, int32(size)), 0)
	buf = kbin.AppendVarint(kbin.AppendVarlong(buf, deltaMs), delta)
	buf = appendField(appendField(buf, m.Key, !m.HasKey()), m.Value, w.nullValue(m))
	buf = kbin.AppendVarint(buf, int32(len(m.Headers)))
	for _, h := range m.Headers {
		buf = appendField(appendField(buf, h.Name, false), h.Value, h.Null)
	}
	w.buf, w.base, w.header.FirstTimestamp = buf, base, firstMs
	w.header.MaxTimestamp = max(w.header.MaxTimestamp, m.Timestamp())
	w.header.Attributes = attributesOf(m)
	w.header.NumRecords++
	return true
}

func attributesOf(m *message.Message) int16 {
	if m.Stamped {
		return appendTimeBit
	}
	return 0
}

// continues tells whether m can be in one batch with the messages before it.
func (w *Writer) continues(m *message.Message) bool {
	attributes := attributesOf(m)
	return attributes == w.header.Attributes && (attributes == 0 || m.Timestamp() == w.header.MaxTimestamp)
}

// addToNext ends the batch and begins another with m, if that fits.
func (w *Writer) addToNext(m *message.Message, limitBytes int) bool {
	next := NewWriter(w.buf, m.Offset, w.compacted)
	if !next.Add(m, limitBytes) {
		return false
	}
	w.buf, next.earlier = next.buf[:next.start], w.Count()
	w.Finish(m.Offset)
	*w = *next
	return true
}

// fieldBytes is what appendField appends. A null field takes as much as an empty one.
func fieldBytes(length int) int { return kbin.VarintLen(int32(length)) + length }

func appendField[S string | []byte](dst []byte, s S, null bool) []byte {
	if null && len(s) == 0 {
		return kbin.AppendVarint(dst, -1)
	}
	return append(kbin.AppendVarint(dst, int32(len(s))), s...)
}

// Finish returns the buffer. The batch covers the offsets before next, even if it has no records, so that a consumer
// gets past those that compaction has removed. There is no batch if it would cover no offset.
func (w *Writer) Finish(next uint64) []byte {
	if w.header.Magic < magic {
		return w.buf
	}
	if next <= w.base {
		return w.buf[:w.start]
	}
	if w.header.NumRecords == 0 {
		w.base = next - 1
	}
	batch := w.buf[w.start:]
	w.header.FirstOffset, w.header.LastOffsetDelta = int64(w.base), int32(min(next-1-w.base, math.MaxInt32))
	w.header.Length = int32(len(batch) - lengthEnd)
	w.header.AppendTo(batch[:0])
	binary.BigEndian.PutUint32(batch[magicAt+1:], crc32.Checksum(batch[checkedFrom:], castagnoli))
	return w.buf
}
