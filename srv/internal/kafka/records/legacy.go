package records

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// Clients before Kafka 0.11 use message sets (https://kafka.apache.org/39/documentation/#messageset). Each message has
// an offset, a length, a CRC, its magic, attributes, from magic 1 on a timestamp, a key and a value. The value of a
// compressed message is another set.

// wrapperBytes is the least that a compressed message counts towards dc.MaxKafkaLargeBatchBytes, for starting its
// codec.
const wrapperBytes = 256

// A conversion turns a message set into a batch.
type conversion struct {
	w            *Writer
	buf          *scratch
	decompressed int
}

func (b *Batch) convert(buf *scratch) error {
	c := conversion{w: NewWriter(nil, 0, false), buf: buf}
	if err := c.addSet(b.Records, false); err != nil {
		return err
	}
	if c.w.Count() == 0 {
		return refuse(kerr.InvalidRecord, "the message set is empty")
	}
	b.RecordBatch = c.w.header
	b.Records = c.w.buf[HeaderBytes:]
	return nil
}

func (c *conversion) addSet(set []byte, inner bool) error {
	for all := (kbin.Reader{Src: set}); len(all.Src) > 0; {
		all.Int64() // the log gives the offset
		if err := c.addMessage(all.Bytes(), inner); err != nil {
			return err
		}
	}
	return nil
}

func (c *conversion) addMessage(data []byte, inner bool) error {
	r := kbin.Reader{Src: data}
	if sum := r.Uint32(); !r.Ok() || sum != crc32.ChecksumIEEE(r.Src) {
		return refuse(kerr.CorruptMessage, "message %d is cut off, or its CRC is wrong", c.w.Count()+1)
	}
	format, codec := uint8(r.Int8()), int16(r.Int8())&codecBits
	m := message.Message{Offset: uint64(c.w.Count()), TimestampMs: noTimestamp}
	if format == 1 {
		m.TimestampMs = r.Int64()
	}
	m.Key, m.Value = r.NullableBytes(), r.NullableBytes()
	if !r.Ok() || len(r.Src) > 0 || format >= magic || inner && codec != codecNone {
		return refuse(kerr.InvalidRecord, "message %d is malformed", c.w.Count()+1)
	}
	if codec == codecNone {
		setFlags(&m)
		if !c.w.Add(&m, dc.MaxKafkaLargeBatchBytes) {
			return errTooLarge
		}
		return nil
	}
	if codec == codecLZ4 && format == 0 {
		repairLZ4(m.Value)
	}
	set, err := c.buf.decompress(codec, m.Value)
	if err != nil {
		return err
	}
	if c.decompressed += max(len(set), wrapperBytes); c.decompressed > dc.MaxKafkaLargeBatchBytes {
		return errTooLarge
	}
	return c.addSet(set, true)
}

// repairLZ4 corrects the checksum of a frame's header, which is wrong with magic 0 (KIP-57). The library does not
// export its hash, so the byte is found by trying.
func repairLZ4(frame []byte) {
	const flagsAt, hasSize = 4, 0x08
	sumAt := flagsAt + 2
	if len(frame) > flagsAt && frame[flagsAt]&hasSize != 0 {
		sumAt += 8
	}
	for i := 0; i < 256 && sumAt < len(frame); i++ {
		if valid, _ := lz4.ValidFrameHeader(frame[:sumAt+1]); valid {
			return
		}
		frame[sumAt]++
	}
}

// addLegacy is [Writer.Add] for a message set, which has no headers.
func (w *Writer) addLegacy(m *message.Message, limitBytes int) bool {
	size := 4 + 1 + 1 + 8*int(w.header.Magic) + 4 + len(m.Key) + 4 + len(m.Value)
	if len(w.buf)+lengthEnd+size > limitBytes {
		return false
	}
	buf := kbin.AppendInt32(kbin.AppendInt64(w.buf, int64(m.Offset)), int32(size))
	sumAt := len(buf)
	buf = append(buf, 0, 0, 0, 0, byte(w.header.Magic), 0)
	if w.header.Magic == 1 {
		buf[len(buf)-1] = byte(attributesOf(m))
		buf = kbin.AppendInt64(buf, m.Timestamp())
	}
	w.buf = appendLegacyField(appendLegacyField(buf, m.Key, !m.HasKey()), m.Value, w.nullValue(m))
	binary.BigEndian.PutUint32(w.buf[sumAt:], crc32.ChecksumIEEE(w.buf[sumAt+4:]))
	w.header.NumRecords++
	return true
}

func appendLegacyField(dst, field []byte, null bool) []byte {
	if null && len(field) == 0 {
		return kbin.AppendInt32(dst, -1)
	}
	return kbin.AppendBytes(dst, field)
}
