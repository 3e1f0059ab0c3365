package kv

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// benchApply tells what a row of a command costs one replica on a disk.
func benchApply(b *testing.B, rows int, next func() proto.Message) {
	s, err := storage.Open(b.TempDir(), New(), storage.Config{CacheBytes: 16 * dc.MiB})
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close()
	b.ReportAllocs()
	for index := dc.Index(1); b.Loop(); index++ {
		b.StopTimer()
		body := command.Encode(dc.RequestID{Client: 1, Seq: uint64(index), Done: uint64(index), Issued: 1}, encode(Command(Version, next())))
		b.StartTimer()
		if err := s.Apply([]storage.Entry{{Index: index, Term: 1, Clock: 1, Commands: [][]byte{body}}})[0][0].Err; err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(b.Elapsed())/float64(b.N*rows), "ns/row")
}

func BenchmarkPuts(b *testing.B) {
	benchApply(b, 64, func() proto.Message {
		c := &command.KVPuts{Table: table}
		for range 64 {
			c.Puts = append(c.Puts, &command.KVPut{Key: fmt.Appendf(nil, "row%05d", rand.N(10_000)), Data: make([]byte, 128), Owner: &command.KVOwner{Mode: 0o644}})
		}
		return c
	})
}

func BenchmarkLoadInOrder(b *testing.B) {
	n := 0
	benchApply(b, 1000, func() proto.Message {
		c := &command.KVLoad{Table: table}
		for range 1000 {
			n++
			c.Pairs = command.AppendPair(c.Pairs, fmt.Sprintf("%020d", n), make([]byte, 80))
		}
		return c
	})
}
