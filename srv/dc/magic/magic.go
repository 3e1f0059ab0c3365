// Package magic recognises compressed files by their first bytes. It does not unpack them.
package magic

import "bytes"

// Bytes is how much of a file tells its format.
const Bytes = 10

// A Format is a kind of compressed file.
type Format int

// The formats. None is any other file.
const (
	None Format = iota
	Gzip
	Zstd
	Bzip2
	XZ
	Zip
)

// Of returns the format of a file that begins with head.
func Of(head []byte) Format {
	has := func(offset int, magic string) bool {
		return len(head) >= offset && bytes.HasPrefix(head[offset:], []byte(magic))
	}
	switch {
	case has(0, "\x1f\x8b"):
		return Gzip
	case has(0, "\x28\xb5\x2f\xfd"), has(1, "\x2a\x4d\x18") && head[0]&0xf0 == 0x50: // or pzstd's skippable frame
		return Zstd
	// A text may begin with "BZh", so the first block or the end must follow.
	case has(0, "BZh") && (has(4, "1AY&SY") || has(4, "\x17\x72\x45\x38\x50\x90")):
		return Bzip2
	case has(0, "\xfd7zXZ\x00"):
		return XZ
	case has(0, "PK\x03\x04"):
		return Zip
	}
	return None
}
