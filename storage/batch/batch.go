package batch

import (
	"encoding/binary"
	"sync"

	"github.com/klauspost/compress/s2"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

const (
	// MaxBytes bounds a batch, compressed or not: one that is not full yet, and the largest message.
	MaxBytes = dc.MaxValueBytes + 2*fullBytes
	// maxLargeBytes is the same for a topic that takes larger messages, from the format of 0.16 on.
	maxLargeBytes = dc.MaxTopicMessageBytes + 4*fullBytes

	fullBytes = 64 * dc.KiB
	packBytes = 256 // less is not worth an attempt to compress
	headBytes = 4 * binary.MaxVarintLen64
	// aroundBytes is about what a message takes beside its key and value.
	aroundBytes = 4

	framingBits = 3
	packedBit   = 4
	urgentBit   = 8
)

var errDamaged = dc.Errorf(dc.Invalid, "", "", "a batch of messages does not decode")

// A Head is what is known of a batch without opening it.
type Head struct {
	Framing  message.Framing
	Urgent   bool   // a message has a priority
	Count    uint64 // messages
	Span     uint64 // offsets that they take: more than Count after a compaction
	LogBytes uint64 // what they take in their framing
}

// A Builder makes batches. Set Framing before the first Add.
type Builder struct {
	Head
	buf []byte // room for the head, and the messages
	gap uint64

	// OmitTimes leaves the timestamps out of the head, for a state machine that must store what earlier releases did.
	OmitTimes bool
	times     times
}

// Expect makes room for n messages like m, as far as they belong into this batch.
func (b *Builder) Expect(n int, m *message.Message) {
	each := len(m.Key) + len(m.Value) + aroundBytes
	b.grow(min(n*each, fullBytes+each))
}

func (b *Builder) grow(bytes int) {
	if b.buf == nil {
		b.buf = make([]byte, headBytes, headBytes+bytes)
	}
	if cap(b.buf)-len(b.buf) < bytes { // append would grow by a quarter, and copy four times as much
		b.buf = append(make([]byte, 0, 2*len(b.buf)+bytes), b.buf...)
	}
}

// Skip leaves n offsets out before the next message.
func (b *Builder) Skip(n uint64) { b.gap += n }

// Add appends a message.
func (b *Builder) Add(m *message.Message) {
	b.grow(len(m.Key) + len(m.Value) + aroundBytes)
	b.buf = appendMessage(b.buf, m, b.gap)
	b.Count++
	b.Span += b.gap + 1
	b.LogBytes += uint64(b.Framing.Size(m))
	b.Urgent = b.Urgent || m.Priority > 0
	b.gap = 0
	b.times.add(m)
}

// Join appends the messages of another builder of the same framing, which stays as it is.
func (b *Builder) Join(other *Builder) {
	b.grow(other.Bytes())
	b.buf = append(b.buf, other.body()...)
	b.Count, b.Span, b.LogBytes = b.Count+other.Count, b.Span+other.Span, b.LogBytes+other.LogBytes
	b.Urgent = b.Urgent || other.Urgent
	b.times.join(other.times)
}

func (b *Builder) body() []byte { return b.buf[min(headBytes, len(b.buf)):] }

// Bytes is the size of the messages so far, not compressed.
func (b *Builder) Bytes() int { return len(b.body()) }

// Full tells that further messages belong into another batch: a reader of one message opens all of it.
func (b *Builder) Full() bool { return b.Bytes() >= fullBytes }

// packRooms are where compression is tried: fresh memory for each attempt would cost more than one that fails.
var packRooms = sync.Pool{New: func() any { return new([]byte) }}

// Finish gives the batch and begins the next. A state machine must not compress: the result may differ by processor.
func (b *Builder) Finish(compress bool) []byte {
	b.grow(0)
	flags := byte(b.Framing)
	if b.Urgent {
		flags |= urgentBit
	}
	if size := b.Bytes(); compress && size >= packBytes {
		room := packRooms.Get().(*[]byte)
		//lint:ignore SA1019 S2 is part of the format
		if *room = s2.Encode((*room)[:cap(*room)], b.body()); len(*room) < size-size/8 {
			// In a buffer of its own: who keeps the batch counts its length, and the old one may be ten thousand times that.
			flags, b.buf = flags|packedBit, append(make([]byte, headBytes, headBytes+len(*room)), *room...)
		}
		packRooms.Put(room)
	}
	bits := uint64(flags)
	if !b.OmitTimes {
		bits |= b.times.bits()
	}
	head := binary.AppendUvarint(make([]byte, 0, headBytes), bits)
	for _, n := range []uint64{b.Count, b.Span, b.LogBytes} {
		head = binary.AppendUvarint(head, n)
	}
	out := b.buf[headBytes-len(head):]
	copy(out, head)
	*b = Builder{Head: Head{Framing: b.Framing}, OmitTimes: b.OmitTimes}
	return out
}

// ReadHead gives the head of a batch; dc.Invalid if it has none, or is too large for any topic.
func ReadHead(batch []byte) (Head, error) {
	d := decoder{b: batch}
	return d.head()
}

// CheckHead is the error of [ReadHead]. Unless large, it also refuses a batch that is stored in more than MaxBytes.
func CheckHead(batch []byte, large bool) error {
	d := decoder{b: batch}
	if _, err := d.head(); err != nil || !large && len(d.b) > MaxBytes {
		return errDamaged
	}
	return nil
}

// Large tells whether the messages of a batch take more than MaxBytes, which releases before 0.16 cannot open.
func Large(batch []byte) bool {
	d := decoder{b: batch}
	if _, err := d.head(); err == nil && batch[0]&packedBit != 0 {
		n, _ := s2.DecodedLen(d.b) // Open reports damage
		return n > MaxBytes
	}
	return len(d.b) > MaxBytes
}

func (d *decoder) head() (Head, error) {
	flags := d.number()
	h := Head{Framing: message.Framing(flags & framingBits), Urgent: flags&urgentBit != 0, Count: d.number(), Span: d.number(), LogBytes: d.number()}
	if d.bad || h.Framing > message.JSON || h.Count == 0 || h.Span < h.Count || h.Span > MaxBytes ||
		len(d.b) > maxLargeBytes {
		return h, errDamaged
	}
	return h, nil
}

// A Reader gives the messages of a batch one by one. Their slices are parts of the batch, or of memory of their own.
type Reader struct {
	d      decoder
	left   uint64 // messages
	offset uint64 // after the last one given
}

// Open begins to read a batch that begins at an offset; dc.Invalid if it does not decode.
func Open(batch []byte, offset uint64) (Reader, error) {
	d := decoder{b: batch}
	h, err := d.head()
	if err != nil {
		return Reader{}, err
	}
	if batch[0]&packedBit != 0 {
		if n, err := s2.DecodedLen(d.b); err != nil || n > maxLargeBytes {
			return Reader{}, errDamaged
		}
		if d.b, err = s2.Decode(nil, d.b); err != nil {
			return Reader{}, errDamaged
		}
	}
	return Reader{d, h.Count, offset}, nil
}

// More tells whether messages are left.
func (r *Reader) More() bool { return r.left > 0 }

// Next sets m to the next message, while there are More; dc.Invalid if it does not decode, and then it is the last.
func (r *Reader) Next(m *message.Message) error {
	gap := r.d.message(m)
	if r.d.bad {
		r.left = 0
		return errDamaged
	}
	m.Offset = r.offset + gap
	r.left, r.offset = r.left-1, m.Offset+1
	return nil
}

// Each calls fn for the messages of a batch that begins at an offset, until it returns false. The Message is used again for the next; its
// slices stay valid. dc.Invalid if the batch does not decode.
func Each(batch []byte, offset uint64, fn func(*message.Message) bool) error {
	r, err := Open(batch, offset)
	var m message.Message
	for r.More() {
		if err = r.Next(&m); err != nil || !fn(&m) {
			break
		}
	}
	return err
}

// Render appends the messages of a batch as they stand in the file `log`: Head.LogBytes bytes.
func Render(dst, batch []byte) ([]byte, error) {
	err := Each(batch, 0, func(m *message.Message) bool {
		dst = message.Framing(batch[0]&framingBits).Append(dst, m)
		return true
	})
	return dst, err
}
