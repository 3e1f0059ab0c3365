package file

import (
	"bytes"
	"slices"
	"testing"
)

func TestSumsAreCutWhereTheBlocksAre(t *testing.T) {
	if got, want := Sum(0, []byte("123456789")), []byte{0x83, 0x92, 0x06, 0xe3}; !bytes.Equal(got, want) {
		t.Errorf("got %x, want %x, the check value of CRC32C", got, want)
	}
	block := bytes.Repeat([]byte("seven b"), ChecksumBytes/2)
	const off = ChecksumBytes - 5
	want := slices.Concat(Sum(0, block[off:ChecksumBytes]), Sum(0, block)[SumBytes:])
	if !want.Match(off, block[off:]) {
		t.Errorf("got %x, want %x", Sum(off, block[off:]), want)
	}
	if want.Match(off, block[off:3*ChecksumBytes]) || want.Match(off+1, block[off:]) {
		t.Error("they match a shorter part, or one elsewhere")
	}
}
