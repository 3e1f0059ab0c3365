package batch

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"

	"missingos/srv/dc/message"
)

// The optional parts of a message, in their order.
const (
	hasGap = 1 << iota
	hasKey
	hasHeaders
	hasPriority
	hasTimestamp
	hasFlags  // format 0.13; they come first, and with message.HeaderList a number after each header says if it is null
	isStamped // format 0.16; nothing follows for it, so earlier releases ignore it
)

// AppendMessage encodes what was published of one message, outside of a batch.
func AppendMessage(dst []byte, m *message.Message) []byte { return appendMessage(dst, m, 0) }

// ReadMessage is the inverse of AppendMessage; the message's slices are parts of b.
func ReadMessage(b []byte) (m message.Message, err error) {
	d := decoder{b: b}
	if d.message(&m); d.bad {
		err = errDamaged
	}
	return m, err
}

func appendMessage(dst []byte, m *message.Message, gap uint64) []byte {
	parts := len(dst)
	dst = append(dst, 0)
	if m.Stamped {
		dst[parts] |= isStamped
	}
	if m.Flags != 0 {
		dst[parts] |= hasFlags
		dst = binary.AppendUvarint(dst, uint64(m.Flags))
	}
	if gap > 0 {
		dst[parts] |= hasGap
		dst = binary.AppendUvarint(dst, gap)
	}
	if len(m.Key) > 0 {
		dst[parts] |= hasKey
		dst = appendBytes(dst, m.Key)
	}
	if len(m.Headers) > 0 {
		dst[parts] |= hasHeaders
		dst = binary.AppendUvarint(dst, uint64(len(m.Headers)))
		for _, h := range m.Headers {
			dst = appendBytes(appendBytes(dst, h.Name), h.Value)
			if m.Flags&message.HeaderList != 0 {
				if dst = append(dst, 0); h.Null {
					dst[len(dst)-1] = 1
				}
			}
		}
	}
	if m.Priority > 0 {
		dst[parts] |= hasPriority
		dst = binary.AppendUvarint(dst, uint64(m.Priority))
	}
	if m.TimestampMs != 0 {
		dst[parts] |= hasTimestamp
		dst = binary.AppendUvarint(dst, uint64(m.TimestampMs))
	}
	return appendBytes(dst, m.Value)
}

func appendBytes[S string | []byte](dst []byte, s S) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

// A decoder's bad is set at the first damage and stays.
type decoder struct {
	b   []byte
	bad bool
}

func (d *decoder) message(m *message.Message) (gap uint64) {
	*m = message.Message{}
	parts := d.number()
	m.Stamped = parts&isStamped != 0
	if parts&hasFlags != 0 {
		m.Flags = message.Flags(d.number())
	}
	if parts&hasGap != 0 {
		gap = d.number()
	}
	if parts&hasKey != 0 {
		m.Key = d.bytes()
	}
	if parts&hasHeaders != 0 {
		for n := d.number(); n > 0 && !d.bad; n-- {
			h := message.Header{Name: string(d.bytes()), Value: string(d.bytes())}
			h.Null = m.Flags&message.HeaderList != 0 && d.number() != 0
			m.Headers = append(m.Headers, h)
		}
	}
	if parts&hasPriority != 0 {
		m.Priority = uint8(d.number())
	}
	if parts&hasTimestamp != 0 {
		m.TimestampMs = int64(d.number())
	}
	m.Value = d.bytes()
	return gap
}

func (d *decoder) number() uint64 {
	if len(d.b) > 0 && d.b[0] < 0x80 {
		v := d.b[0]
		d.b = d.b[1:]
		return uint64(v)
	}
	v, n := protowire.ConsumeVarint(d.b)
	d.consumed(n)
	return v
}

func (d *decoder) bytes() []byte {
	v, n := protowire.ConsumeBytes(d.b)
	d.consumed(n)
	return v[:len(v):len(v)]
}

func (d *decoder) consumed(n int) {
	if n < 0 {
		d.bad, n = true, len(d.b)
	}
	d.b = d.b[n:]
}
