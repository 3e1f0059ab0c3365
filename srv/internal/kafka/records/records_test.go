package records

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"math"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/snappy/xerial"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

func streamed(open func(io.Writer) io.WriteCloser) func([]byte) []byte {
	return func(plain []byte) []byte {
		var out bytes.Buffer
		w := open(&out)
		_, _ = w.Write(plain) // a buffer takes it
		_ = w.Close()
		return out.Bytes()
	}
}

var codecs = map[string]struct {
	number   int16
	compress func([]byte) []byte
}{
	"none":   {codecNone, bytes.Clone},
	"gzip":   {codecGzip, streamed(func(w io.Writer) io.WriteCloser { return gzip.NewWriter(w) })},
	"snappy": {codecSnappy, func(b []byte) []byte { return snappy.Encode(nil, b) }},
	"xerial": {codecSnappy, func(b []byte) []byte { return xerial.Encode(nil, b) }},
	"lz4":    {codecLZ4, streamed(func(w io.Writer) io.WriteCloser { return lz4.NewWriter(w) })},
	"zstd": {codecZstd, streamed(func(w io.Writer) io.WriteCloser {
		z, _ := zstd.NewWriter(w, zstd.WithEncoderConcurrency(1))
		return z
	})},
}

// sample has every case that must come back exactly.
var sample = []kmsg.Record{
	{Key: []byte("k"), Value: []byte("v"), TimestampDelta64: 5, Headers: []kmsg.Header{{Key: "h", Value: []byte("1")}}},
	{TimestampDelta64: -1000},
	{Key: []byte{}, Value: []byte{}, TimestampDelta64: -1001},
	{Key: []byte{0xff}, Value: bytes.Repeat([]byte{0xfe}, 300), TimestampDelta64: 1 << 40, Headers: []kmsg.Header{
		{Key: "a"}, {Key: "a", Value: []byte{}}, {Key: "", Value: []byte{0x80}},
	}},
}

// plainRecords encodes with kmsg, not with our writer.
func plainRecords(records []kmsg.Record) (plain []byte) {
	for i, r := range records {
		r.OffsetDelta = int32(i)
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		plain = r.AppendTo(plain)
	}
	return plain
}

func sampleBatch(edit func(*kmsg.RecordBatch)) []byte {
	b := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1, Magic: magic, NumRecords: int32(len(sample)), LastOffsetDelta: int32(len(sample) - 1),
		FirstTimestamp: 1000, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, Records: plainRecords(sample),
	}
	edit(&b)
	return seal(b.AppendTo(nil))
}

// seal sets the length and the CRC.
func seal(data []byte) []byte {
	binary.BigEndian.PutUint32(data[lengthEnd-4:], uint32(len(data)-lengthEnd))
	binary.BigEndian.PutUint32(data[magicAt+1:], crc32.Checksum(data[checkedFrom:], castagnoli))
	return data
}

func decode(data []byte) (all []message.Message, _ error) {
	b, err := Parse(data)
	if err == nil && b.Compressed() {
		err = b.Decompress()
	}
	if err != nil {
		return nil, err
	}
	for m, err := range b.Messages() {
		if err != nil {
			return nil, err
		}
		kept := *m
		kept.Headers, kept.Offset = slices.Clone(m.Headers), uint64(len(all))
		all = append(all, kept)
	}
	return all, nil
}

func encode(messages []message.Message) []byte {
	w := NewWriter(nil, 0, false)
	for i := range messages {
		w.Add(&messages[i], math.MaxInt)
	}
	return w.Finish(uint64(len(messages)))
}

func TestRecordsComeBackExactlyFromEveryCodec(t *testing.T) {
	fromFirst := slices.Clone(sample)
	for i := range fromFirst {
		fromFirst[i].TimestampDelta64 -= sample[0].TimestampDelta64
	}
	want := sampleBatch(func(b *kmsg.RecordBatch) {
		b.FirstTimestamp, b.MaxTimestamp, b.Records = 1005, 1000+1<<40, plainRecords(fromFirst)
	})
	for name, codec := range codecs {
		messages, err := decode(sampleBatch(func(b *kmsg.RecordBatch) {
			b.Attributes, b.Records = codec.number, codec.compress(b.Records)
		}))
		if got := encode(messages); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %v\n got %x\nwant %x", name, err, got, want)
		}
	}
}

func TestTheMountShowsRecordsAsJSON(t *testing.T) {
	messages, _ := decode(sampleBatch(func(*kmsg.RecordBatch) {}))
	messages[3].Value, messages[3].TimestampMs = []byte{0xfe}, 0
	var got []byte
	for i := range messages {
		got = message.JSON.Append(got, &messages[i])
	}
	want := `{"key":"k","headers":{"h":"1"},"timestamp":"1970-01-01T00:00:01.005Z","value":"v"}
{"timestamp":"1970-01-01T00:00:00.000Z","value":null}
{"key":"","value":""}
{"key_base64":"/w==","headers":{"a":""},"header_list":[{"name":"a","value":null},{"name":"a","value":""},` +
		`{"name":"","base64":"gA=="}],"base64":"/g=="}` + "\n"
	if string(got) != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestBadBatchesGetKafkasErrors(t *testing.T) {
	good := sampleBatch(func(*kmsg.RecordBatch) {})
	claim := func(n int32) []byte {
		return sampleBatch(func(b *kmsg.RecordBatch) { b.NumRecords, b.LastOffsetDelta = n, n-1 })
	}
	with := func(attributes int16) []byte {
		return sampleBatch(func(b *kmsg.RecordBatch) { b.Attributes = attributes })
	}
	for name, tt := range map[string]struct {
		data []byte
		want error
	}{
		"magic 3":       {(&kmsg.MessageV1{Magic: 3}).AppendTo(nil), kerr.UnsupportedForMessageFormat},
		"nothing":       {nil, kerr.CorruptMessage},
		"cut off":       {good[:len(good)-1], kerr.CorruptMessage},
		"a wrong bit":   {append(bytes.Clone(good[:len(good)-1]), 0x81), kerr.CorruptMessage},
		"two batches":   {slices.Concat(good, good), kerr.InvalidRecord},
		"control":       {with(controlBit), kerr.InvalidRecord},
		"transactional": {with(transactionalBit), kerr.TransactionalIDAuthorizationFailed},
		"codec 5":       {with(5), kerr.UnsupportedCompressionType},
		"no records":    {claim(0), kerr.InvalidRecord},
		"claims fewer":  {claim(3), kerr.InvalidRecord},
		"claims more":   {claim(math.MaxInt32), kerr.InvalidRecord},
		"no sequence":   {sampleBatch(func(b *kmsg.RecordBatch) { b.ProducerID = 1 }), kerr.InvalidRecord},
	} {
		if _, err := decode(tt.data); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", name, err, tt.want)
		}
	}
	for name, codec := range codecs {
		_, err := decode(sampleBatch(func(b *kmsg.RecordBatch) {
			packed := codec.compress(b.Records)
			b.Attributes, b.Records = codec.number, packed[:len(packed)*2/3]
		}))
		if !errors.Is(err, kerr.InvalidRecord) {
			t.Errorf("%s cut off: got %v", name, err)
		}
	}
}

func TestDecompressionStopsAtItsLimit(t *testing.T) {
	zeros := make([]byte, 8*dc.MaxKafkaBatchBytes)
	check := func(name string, codec int16, packed []byte, want error) {
		data := sampleBatch(func(b *kmsg.RecordBatch) { b.Attributes, b.Records = codec, packed })
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := decode(data)
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; !errors.Is(err, want) || used > DecompressBytes {
			t.Errorf("%s: got %v with %d bytes of memory, want %v", name, err, used, want)
		}
	}
	for name, codec := range codecs {
		check(name, codec.number, codec.compress(zeros), kerr.MessageTooLarge)
	}
	check("snappy claims 4 GiB", codecSnappy, []byte{0xff, 0xff, 0xff, 0xff, 0x0f, 0}, kerr.MessageTooLarge)
	// A frame of one raw block, as the highest level writes it: with a window of 128 MiB.
	plain := plainRecords(sample)
	frame := binary.LittleEndian.AppendUint32([]byte{0x28, 0xb5, 0x2f, 0xfd, 0, 17 << 3}, uint32(len(plain)<<3|1))
	check("zstd claims a large window", codecZstd, append(frame[:len(frame)-1], plain...), nil)
}

func TestRecordsWithoutHeadersAllocateNothing(t *testing.T) {
	b := Batch{kmsg.RecordBatch{NumRecords: 1000, Records: plainRecords(slices.Repeat(sample[1:3], 500))}}
	buf := make([]byte, 0, dc.MiB)
	allocations := testing.AllocsPerRun(5, func() {
		w := NewWriter(buf, 0, false)
		for m := range b.Messages() {
			w.Add(m, math.MaxInt)
		}
	})
	if allocations > 10 {
		t.Errorf("%v allocations for 1000 records", allocations)
	}
}

func FuzzBatch(f *testing.F) {
	for _, codec := range codecs {
		f.Add(sampleBatch(func(b *kmsg.RecordBatch) {
			b.Attributes, b.Records = codec.number, codec.compress(b.Records)
		}))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, _ = decode(data); len(data) < HeaderBytes {
			return
		}
		messages, err := decode(seal(bytes.Clone(data)))
		if err != nil {
			if _, ok := errors.AsType[*kerr.Error](err); !ok {
				t.Fatalf("%v is not one of Kafka's errors", err)
			}
			return
		}
		again, err := decode(encode(messages))
		diff := cmp.Diff(again, messages, cmpopts.EquateEmpty())
		if diff != "" && !errors.Is(err, kerr.MessageTooLarge) {
			t.Fatal(err, diff)
		}
	})
}

func TestFrameHeadersOfLZ4DoNotGrowTheStack(t *testing.T) {
	defer debug.SetMaxStack(debug.SetMaxStack(16 * dc.MiB)) // the test crashes beyond it
	_, err := decode(sampleBatch(func(b *kmsg.RecordBatch) {
		b.Attributes, b.Records = codecLZ4, bytes.Repeat([]byte{0x02, 0x21, 0x4c, 0x18}, dc.MiB)
	}))
	if !errors.Is(err, kerr.InvalidRecord) {
		t.Errorf("got %v", err)
	}
}
