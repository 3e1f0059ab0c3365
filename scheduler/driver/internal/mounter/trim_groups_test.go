package mounter

import (
	"bytes"
	"testing"
)

func FuzzGroupStates(f *testing.F) {
	f.Add([]byte{0x418: 2, 0x421: 0x80, 0x460: 0x10, 0x4fe: 64, 2 * blockBytes: 0}, uint32(1<<30))
	f.Fuzz(func(t *testing.T, image []byte, size uint32) {
		states, each := readGroupStates(bytes.NewReader(image), int64(size))
		if n := int64(len(states)); n > 0 && (n-1)*each >= int64(size) {
			t.Errorf("%d groups of %d bytes in %d", n, each, size)
		}
	})
}
