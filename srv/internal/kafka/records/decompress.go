package records

import (
	"bytes"
	"errors"
	"io"
	"sync"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/snappy/xerial"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/dc"
)

// The codecs.
const (
	codecNone = iota
	codecGzip
	codecSnappy
	codecLZ4
	codecZstd
)

// DecompressBytes is the most memory that [Batch.Decompress] uses: a scratch buffer, and then either the result or two
// blocks of lz4, which have up to 8 MiB each.
const DecompressBytes = dc.MaxKafkaLargeBatchBytes + 17*dc.MiB

// A scratch is larger than a batch may be by two blocks of zstd, so the size of the output shows that one is too large.
type scratch [dc.MaxKafkaLargeBatchBytes + 256*dc.KiB]byte

var scratches = sync.Pool{New: func() any { return new(scratch) }}

// zstdDecoder uses its output as the window, so the window that a frame claims costs nothing.
var zstdDecoder = sync.OnceValues(func() (*zstd.Decoder, error) {
	return zstd.NewReader(nil, zstd.WithDecodeAllCapLimit(true), zstd.WithDecoderConcurrency(0))
})

// Compressed tells whether the batch needs [Batch.Decompress].
func (b *Batch) Compressed() bool { return b.Attributes&codecBits != codecNone || b.Magic < magic }

// Decompress replaces the records of a compressed batch or a message set. It gives up at dc.MaxKafkaLargeBatchBytes.
func (b *Batch) Decompress() error {
	buf := scratches.Get().(*scratch)
	defer scratches.Put(buf)
	if b.Magic < magic {
		return b.convert(buf)
	}
	plain, err := buf.decompress(b.Attributes&codecBits, b.Records)
	if err != nil {
		return err
	}
	b.Records, b.Attributes = bytes.Clone(plain), b.Attributes&^codecBits
	return nil
}

// decompress returns a part of buf.
func (buf *scratch) decompress(codec int16, data []byte) (plain []byte, err error) {
	switch codec {
	case codecGzip:
		var r *gzip.Reader
		if r, err = gzip.NewReader(bytes.NewReader(data)); err == nil {
			plain, err = fill(buf[:], r)
		}
	case codecSnappy: // with or without xerial's framing
		plain, err = xerial.DecodeCapped(buf[:0], data)
	case codecLZ4:
		plain, err = fill(buf[:], lz4.NewReader(&fewReads{bytes.NewReader(data), maxLZ4Reads}))
	case codecZstd:
		var d *zstd.Decoder
		if d, err = zstdDecoder(); err == nil {
			plain, err = d.DecodeAll(data, buf[:0])
		}
	default:
		return nil, refuse(kerr.UnsupportedCompressionType, "there is no compression codec %d", codec)
	}
	switch {
	case len(plain) > dc.MaxKafkaLargeBatchBytes,
		errors.Is(err, xerial.ErrDstTooSmall), errors.Is(err, zstd.ErrDecoderSizeExceeded):
		return nil, errTooLarge
	case err != nil: // the CRC was right, so it is of no use to send it again
		return nil, refuse(kerr.InvalidRecord, "the batch does not decompress: %v", err)
	}
	return plain, nil
}

// fill reads until r ends or buf is full. Unlike io.ReadFull, it tells a short stream from one that is cut off.
func fill(buf []byte, r io.Reader) (_ []byte, err error) {
	size := 0
	for n := 0; err == nil && size < len(buf); size += n {
		n, err = r.Read(buf[size:])
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return buf[:size], err
}

// maxLZ4Reads is enough for a batch in blocks of 1 KiB. Clients use blocks of 64 KiB or more.
const maxLZ4Reads = 3 * dc.MaxKafkaLargeBatchBytes / dc.KiB

// fewReads bounds the depth of lz4's reader, which calls itself for each header of a legacy frame.
type fewReads struct {
	io.Reader
	left int
}

func (r *fewReads) Read(b []byte) (int, error) {
	if r.left--; r.left < 0 {
		return 0, errors.New("too many blocks or frames")
	}
	return r.Reader.Read(b)
}
