package records

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
)

// sealMessage sets the length and the CRC of a message of magic 0 or 1.
func sealMessage(data []byte) []byte {
	binary.BigEndian.PutUint32(data[8:], uint32(len(data)-lengthEnd))
	binary.BigEndian.PutUint32(data[lengthEnd:], crc32.ChecksumIEEE(data[magicAt:]))
	return data
}

func wrap(codec int16, value []byte) []byte {
	return sealMessage((&kmsg.MessageV1{Magic: 1, Attributes: int8(codec), Value: value}).AppendTo(nil))
}

var legacySets = [][]byte{
	slices.Concat(sealMessage((&kmsg.MessageV0{Key: []byte{}}).AppendTo(nil)),
		sealMessage((&kmsg.MessageV0{Offset: 1, Value: []byte("v")}).AppendTo(nil))),
	slices.Concat(sealMessage((&kmsg.MessageV1{Magic: 1, Timestamp: 7, Key: []byte("k")}).AppendTo(nil)),
		sealMessage((&kmsg.MessageV1{Magic: 1, Offset: 1, Value: []byte{}}).AppendTo(nil))),
}

func TestMessageSetsComeBackExactlyFromEveryCodec(t *testing.T) {
	for format, set := range legacySets {
		for name, codec := range codecs {
			data := set
			if codec.number != codecNone {
				data = wrap(codec.number, codec.compress(set))
			}
			messages, err := decode(data)
			w := WriterFor(int16(2*format+1), nil, 0, false)
			for i := range messages {
				w.Add(&messages[i], math.MaxInt)
			}
			if got := w.Finish(2); !bytes.Equal(got, set) {
				t.Errorf("magic %d, %s: got %x, %v, want %x", format, name, got, err, set)
			}
		}
	}
}

func TestBadMessageSetsAreRefused(t *testing.T) {
	zip := func(set []byte) []byte { return wrap(codecGzip, codecs["gzip"].compress(set)) }
	for name, tt := range map[string]struct {
		data []byte
		want error
	}{
		"cut off":   {legacySets[0][:40], kerr.CorruptMessage},
		"damaged":   {bytes.ReplaceAll(legacySets[0], []byte("v"), []byte("w")), kerr.CorruptMessage},
		"empty":     {zip(nil), kerr.InvalidRecord},
		"nested":    {zip(zip(legacySets[1])), kerr.InvalidRecord},
		"too large": {bytes.Repeat(zip(wrap(codecNone, make([]byte, dc.MiB))), 9), kerr.MessageTooLarge},
	} {
		if _, err := decode(tt.data); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", name, err, tt.want)
		}
	}
}

func FuzzMessageSet(f *testing.F) {
	for _, codec := range codecs {
		f.Add(wrap(codec.number, codec.compress(legacySets[1])))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if len(data) <= magicAt {
			return
		}
		messages, err := decode(sealMessage(bytes.Clone(data)))
		if _, refused := errors.AsType[*kerr.Error](err); refused == (len(messages) > 0) {
			t.Fatalf("got %d messages and %v", len(messages), err)
		}
	})
}
