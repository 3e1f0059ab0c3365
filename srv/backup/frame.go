package backup

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"sync"

	"filippo.io/age"
	"github.com/cespare/xxhash/v2"
	"github.com/klauspost/compress/zstd"

	"missingos/srv/dc"
)

// A frame is a header and a payload. The header has flags (1 byte), the sizes of the payload and of the content (4
// bytes each), and a checksum (8 bytes), all big endian. The checksum covers the rest of the frame and also its
// object's name and its offset, so a frame is valid in one place only.
const (
	flagZstd = 1 << iota
	flagAge  // applied after compression

	summedHeaderBytes = 9
	frameHeaderBytes  = summedHeaderBytes + 8
	maxContentBytes   = 8 * dc.MiB
	maxPayloadBytes   = maxContentBytes + dc.MiB // age adds a header, and 16 bytes to each 64 KiB

	samples     = 8
	sampleBytes = 4 * dc.KiB
)

var (
	errTruncated = errors.New("it ends too early")
	errChecksum  = errors.New("a checksum does not match")
	errMalformed = errors.New("its content is malformed")
	errIdentity  = errors.New("no identity fits")
)

type frame struct {
	flags        byte
	contentBytes int
	payload      []byte
}

var encoder = sync.OnceValue(func() *zstd.Encoder {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithAllLitEntropyCompression(true),
		zstd.WithWindowSize(dc.MiB), zstd.WithEncoderConcurrency(workers()))
	if err != nil {
		panic(err) // the options are valid
	}
	return e
})

var decoder = sync.OnceValue(func() *zstd.Decoder {
	d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(workers()), zstd.WithDecoderMaxMemory(maxContentBytes))
	if err != nil {
		panic(err)
	}
	return d
})

// frameBuffers is the memory for encoding or decoding one frame. The results point into it.
type frameBuffers struct{ content, compressed, stored []byte }

var bufferPool = sync.Pool{New: func() any { return new(frameBuffers) }}

// encode compresses content if that pays, and encrypts it if there are recipients.
func (b *frameBuffers) encode(content []byte, recipients []age.Recipient) (frame, error) {
	f := frame{contentBytes: len(content), payload: content}
	if len(content) > maxContentBytes {
		return f, dc.Errorf(dc.TooLarge, "backup", "", "a row of %d bytes exceeds the format's limit", len(content))
	}
	if b.compressible(content) {
		if b.compressed = encoder().EncodeAll(content, b.compressed[:0]); len(b.compressed) < len(content) {
			f.flags, f.payload = flagZstd, b.compressed
		}
	}
	if len(recipients) == 0 {
		return f, nil
	}
	out := bytes.NewBuffer(slices.Grow(b.stored[:0], len(f.payload)+len(f.payload)/1024+dc.KiB))
	w, err := age.Encrypt(out, recipients...)
	if err != nil {
		return f, err
	}
	if _, err := w.Write(f.payload); err != nil {
		return f, err
	}
	err = w.Close()
	b.stored = out.Bytes()
	f.flags, f.payload = f.flags|flagAge, b.stored
	return f, err
}

// compressible tells from a few samples whether it is worth compressing all of a large content.
func (b *frameBuffers) compressible(content []byte) bool {
	if len(content) < dc.MiB {
		return true
	}
	for i := range samples {
		at := (len(content) - sampleBytes) / (samples - 1) * i
		b.compressed = encoder().EncodeAll(content[at:at+sampleBytes], b.compressed[:0])
		if len(b.compressed) < sampleBytes-sampleBytes/32 {
			return true
		}
	}
	return false
}

// decode returns a frame's content.
func (b *frameBuffers) decode(f frame, identities []age.Identity) ([]byte, error) {
	content := f.payload
	if f.flags&flagAge != 0 {
		if len(identities) == 0 {
			return nil, errIdentity
		}
		r, err := age.Decrypt(bytes.NewReader(content), identities...)
		if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
			return nil, errIdentity
		} else if err != nil {
			return nil, err
		}
		out := bytes.NewBuffer(slices.Grow(b.compressed[:0], len(content)+bytes.MinRead))
		if _, err := out.ReadFrom(r); err != nil {
			return nil, err
		}
		b.compressed, content = out.Bytes(), out.Bytes()
	}
	if f.flags&flagZstd != 0 {
		var err error
		if b.content, err = decoder().DecodeAll(content, slices.Grow(b.content[:0], f.contentBytes)); err != nil {
			return nil, err
		}
		content = b.content
	}
	if len(content) != f.contentBytes {
		return nil, errMalformed
	}
	return content, nil
}

// appendFrame appends f to an object of the given name.
func appendFrame(object []byte, name string, f frame) []byte {
	offset := len(object)
	object = append(object, f.flags)
	object = binary.BigEndian.AppendUint32(object, uint32(len(f.payload)))
	object = binary.BigEndian.AppendUint32(object, uint32(f.contentBytes))
	object = binary.BigEndian.AppendUint64(object, frameSum(name, int64(offset), object[offset:], f.payload))
	return append(object, f.payload...)
}

func frameSum(name string, offset int64, header, payload []byte) uint64 {
	h := xxhash.New()
	_, _ = h.Write(binary.BigEndian.AppendUint64([]byte(name), uint64(offset))) // a hash takes everything
	_, _ = h.Write(header[:summedHeaderBytes])
	_, _ = h.Write(payload)
	return h.Sum64()
}

// frameBytes returns the size of the frame that begins with header.
func frameBytes(header []byte) (int, error) {
	if len(header) < frameHeaderBytes {
		return 0, errTruncated
	}
	payload, content := binary.BigEndian.Uint32(header[1:]), binary.BigEndian.Uint32(header[5:])
	if header[0] > flagZstd|flagAge || payload > maxPayloadBytes || content > maxContentBytes {
		return 0, errChecksum
	}
	return frameHeaderBytes + int(payload), nil
}

// parseFrame checks the frame that data begins with, which was read at an offset of the named object.
func parseFrame(data []byte, name string, offset int64) (frame, error) {
	size, err := frameBytes(data)
	if err != nil {
		return frame{}, err
	} else if len(data) < size {
		return frame{}, errTruncated
	}
	f := frame{data[0], int(binary.BigEndian.Uint32(data[5:])), data[frameHeaderBytes:size]}
	if binary.BigEndian.Uint64(data[summedHeaderBytes:]) != frameSum(name, offset, data, f.payload) {
		return frame{}, errChecksum
	}
	return f, nil
}

// readFrame reads and checks the next frame of an object. The error is io.EOF at the object's end.
func (b *frameBuffers) readFrame(r io.Reader, name string, offset int64) (frame, error) {
	b.stored = slices.Grow(b.stored[:0], frameHeaderBytes)[:frameHeaderBytes]
	n, err := io.ReadFull(r, b.stored)
	if err != nil && err != io.ErrUnexpectedEOF {
		return frame{}, err
	}
	size, err := frameBytes(b.stored[:n])
	if err != nil {
		return frame{}, err
	}
	b.stored = slices.Grow(b.stored, size-n)[:size]
	if _, err := io.ReadFull(r, b.stored[n:]); err == io.EOF || err == io.ErrUnexpectedEOF {
		return frame{}, errTruncated
	} else if err != nil {
		return frame{}, err
	}
	return parseFrame(b.stored, name, offset)
}
