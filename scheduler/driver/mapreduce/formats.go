package mapreduce

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"
)

// magicBytes is how much of a file tells its format.
const magicBytes = 10

// sampleBytes is how much of it tells how its lines end.
const sampleBytes = 4096

// A format is how the text of an input file is stored.
type format int

const (
	plainFormat format = iota
	gzipFormat
	zstdFormat
	bzip2Format
	xzFormat
)

func hasPrefix(head []byte, magic string) bool { return bytes.HasPrefix(head, []byte(magic)) }

func (j *Job) formatOf(head []byte) format {
	switch {
	case hasPrefix(head, "\x1f\x8b\x08"):
		return gzipFormat
	case hasPrefix(head, "\x28\xb5\x2f\xfd"),
		len(head) > 0 && head[0]&0xf0 == 0x50 && hasPrefix(head[1:], "\x2a\x4d\x18"): // pzstd's skippable frame
		return zstdFormat
	case isBzip2(head) && j.unpackAll:
		return bzip2Format
	case hasPrefix(head, "\xfd7zXZ\x00") && j.unpackAll:
		return xzFormat
	}
	return plainFormat
}

// isBzip2 also checks the magic number of the first block or of the end, since a text may begin with "BZh".
func isBzip2(head []byte) bool {
	return len(head) >= magicBytes && hasPrefix(head, "BZh") &&
		(hasPrefix(head[4:], "1AY&SY") || hasPrefix(head[4:], "\x17\x72\x45\x38\x50\x90"))
}

var (
	shellWord        = regexp.MustCompile(`[^\s;&(){}'"]+`)
	decompressOption = regexp.MustCompile(`^(--decompress|--uncompress|-\w*d\w*)$`)
	tarOption        = regexp.MustCompile(`^(--bzip2|--xz|-?[a-zA-Z]*[jJ][a-zA-Z]*)$`)
)

// mapperUnpacks tells whether the mapper's first stage has a program for bzip2 or xz. Release 0.12 left those to it.
func (j *Job) mapperUnpacks() bool {
	first, _, _ := strings.Cut(strings.Join(j.Map, " "), "|")
	words := shellWord.FindAllString(first, -1)
	for i, word := range words {
		switch path.Base(word) {
		case "bzcat", "bunzip2", "lbzcat", "lbunzip2", "pbzcat", "pbunzip2", "xzcat", "unxz", "xzdec":
			return true
		case "bzip2", "pbzip2", "lbzip2", "xz", "pixz":
			if slices.ContainsFunc(words[i:], decompressOption.MatchString) {
				return true
			}
		case "tar", "bsdtar":
			if slices.ContainsFunc(words[i:], tarOption.MatchString) {
				return true
			}
		}
	}
	return false
}

// foreignFormat names a format that is not unpacked, and in which a mapper would not find the lines.
func foreignFormat(head []byte) string {
	for _, f := range []struct{ magic, name string }{
		{"PK\x03\x04", "a zip archive"},
		{"7z\xbc\xaf\x27\x1c", "a 7z archive"},
		{"Rar!\x1a\x07", "a rar archive"},
		{"\x04\x22\x4d\x18", "compressed with lz4"},
		{"\x89LZO\x00", "compressed with lzop"},
		{"LZIP\x01", "compressed with lzip"},
		{"\x5d\x00\x00", "compressed with lzma"},
		{"\x1f\x9d", "compressed with compress"},
		{"\xff\x06\x00\x00sNaPpY", "compressed with snappy"},
		{"\xff\xfe", "text in UTF-16"},
		{"\xfe\xff", "text in UTF-16"},
	} {
		if hasPrefix(head, f.magic) {
			return f.name
		}
	}
	if bytes.Count(head, []byte{'\r'}) > 1 && !bytes.ContainsAny(head, "\n\x00") {
		return "text whose lines end with CR alone"
	}
	return ""
}

// An unpacker reads one file after the other.
type unpacker struct{ zstd *zstd.Decoder }

func (u *unpacker) open(f format, raw *bufio.Reader) (_ io.Reader, err error) {
	switch f {
	case gzipFormat:
		return gzip.NewReader(raw)
	case bzip2Format:
		return bzip2.NewReader(raw), nil
	case xzFormat:
		return openXZ(raw)
	case zstdFormat:
		if u.zstd == nil {
			if u.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1)); err != nil {
				return nil, err
			}
		}
		return u.zstd, u.zstd.Reset(raw)
	}
	return raw, nil
}

func (u *unpacker) close() {
	if u.zstd != nil {
		u.zstd.Close()
		u.zstd = nil
	}
}

// An xzReader checks that its file ends with a stream's footer. The library accepts one that ends between two blocks.
type xzReader struct {
	text *xz.Reader
	raw  *bufio.Reader
	last [2]byte // that were read, without padding
}

func openXZ(raw *bufio.Reader) (_ io.Reader, err error) {
	r := &xzReader{raw: raw}
	r.text, err = xz.NewReader(readerFunc(r.readRaw))
	return r, err
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func (r *xzReader) readRaw(p []byte) (int, error) {
	n, err := r.raw.Read(p)
	for _, b := range p[:n] {
		if b != 0 {
			r.last = [2]byte{r.last[1], b}
		}
	}
	return n, err
}

func (r *xzReader) Read(p []byte) (int, error) {
	n, err := r.text.Read(p)
	if err == io.EOF && string(r.last[:]) != "YZ" {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}
