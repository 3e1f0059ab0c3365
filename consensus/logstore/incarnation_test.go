package logstore

import (
	"bytes"
	"testing"
)

func FuzzVoteRecord(f *testing.F) {
	f.Add(uint64(3), uint64(2), uint64(0), []byte("n1"))
	f.Add(uint64(3), uint64(2), uint64(0x9f), []byte("n1"))
	f.Add(uint64(0), uint64(0), uint64(1), []byte{})
	f.Fuzz(func(t *testing.T, term, voteTerm, incarnation uint64, candidate []byte) {
		_, _ = decodeVote(candidate) // any bytes must not panic
		b := voteRecord{term: term, voteTerm: voteTerm, incarnation: incarnation, candidate: candidate}.encode()
		if (b[0] == voteVersion) != (incarnation == 0) {
			t.Errorf("version %d with incarnation %x: 0.11 must read a record without one", b[0], incarnation)
		}
		got, err := decodeVote(b)
		if err != nil || got.term != term || got.voteTerm != voteTerm || got.incarnation != incarnation ||
			!bytes.Equal(got.candidate, candidate) {
			t.Errorf("got %+v, %v", got, err)
		}
	})
}
