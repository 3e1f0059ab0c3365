package erasure

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

var codes = []string{"2+2", "3+2", "4+2", "6+2", "6+3", "8+3", "10+4"}

func encoded(t testing.TB, name string, size int) (s Stripe, data []byte, pieces [][]byte) {
	code, err := file.ParseCode(name)
	if err != nil {
		t.Fatal(err)
	}
	for sum := sha256.Sum256(nil); len(data) < size; sum = sha256.Sum256(sum[:]) {
		data = append(data, sum[:]...)
	}
	s = Stripe{Block: file.BlockID{Node: 1, Boot: 2, Seq: 3}, Bytes: size, Code: code}
	if pieces, err = s.Encode(data[:size]); err != nil {
		t.Fatal(err)
	}
	return s, data[:size], pieces
}

func recordOf(s Stripe, index int) file.BlockID {
	return file.Holder{Code: s.Code, Index: index}.Record(s.Block)
}

// The recorded file must never change: disks have such pieces, and rows such entries.
func TestPiecesHaveTheRecordedBytes(t *testing.T) {
	got := []byte("# code, entry on n9, id, length, first bytes, last bytes, beginning of the SHA-256\n")
	for _, name := range codes {
		s, _, pieces := encoded(t, name, dc.MiB+12345)
		for i, p := range pieces {
			entry := file.Holder{Node: 9, Code: s.Code, Index: i, BlockBytes: s.Bytes}.Entry()
			got = fmt.Appendf(got, "%s %x %s %d %x %x %.12x\n",
				name, uint64(entry), recordOf(s, i), len(p), p[:4], p[len(p)-12:], sha256.Sum256(p))
		}
	}
	if want, err := os.ReadFile("testdata/pieces.txt"); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the format has changed (%v):\n%s", err, got)
	}
}

func TestAnyKPiecesGiveEveryOther(t *testing.T) {
	for _, name := range codes {
		s, _, pieces := encoded(t, name, 40_000)
		size := s.PayloadBytes()
		for kept := range uint(1) << len(pieces) {
			if bits.OnesCount(kept) != s.Code.Data() {
				continue
			}
			parts := make([][]byte, len(pieces))
			for i, p := range pieces {
				if kept>>i&1 == 1 {
					parts[i] = p[:size]
				}
			}
			for i, p := range pieces {
				if got, err := s.Decode(i, 0, parts, p[size:]); err != nil || !bytes.Equal(got, p[:size]) {
					t.Fatalf("%s: piece %d from %b: %v", name, i, kept, err)
				}
			}
		}
	}
}

func TestWrongPiecesAreRecognized(t *testing.T) {
	s, _, pieces := encoded(t, "2+2", 300_000)
	size, other := s.PayloadBytes(), s
	other.Block.Seq++
	if err := Check(recordOf(s, 2), pieces[2]); err != nil {
		t.Fatal(err)
	}
	_, decoded := s.Decode(0, 0, [][]byte{nil, pieces[1][:size], pieces[3][:size], nil}, pieces[1][size:])
	errs := []error{decoded, Check(recordOf(s, 3), pieces[2]), Check(recordOf(other, 2), pieces[2])}
	for at := size - 1; at < len(pieces[2]); at++ {
		changed := slices.Clone(pieces[2])
		changed[at] ^= 1
		errs = append(errs, Check(recordOf(s, 2), changed), Check(recordOf(s, 2), pieces[2][:at]))
	}
	for i, err := range errs {
		if !errors.Is(err, dc.Corrupt) {
			t.Errorf("case %d: %v", i, err)
		}
	}
}

func FuzzCheck(f *testing.F) {
	s, _, pieces := encoded(f, "4+2", 100)
	f.Add(recordOf(s, 5).Node, pieces[5])
	f.Add(uint32(0xff000000), []byte{})
	f.Fuzz(func(t *testing.T, node uint32, data []byte) {
		if err := Check(file.BlockID{Node: node, Boot: 2, Seq: 3}, data); err != nil && !errors.Is(err, dc.Corrupt) {
			t.Fatal(err)
		}
	})
}

func BenchmarkEncode(b *testing.B) {
	s, data, _ := encoded(b, "4+2", dc.MaxBlockBytes)
	b.SetBytes(int64(len(data)))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := s.Encode(data); err != nil {
			b.Fatal(err)
		}
	}
}
