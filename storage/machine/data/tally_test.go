package data

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"missingos/srv/dc/file"
	"missingos/storage"
)

// One directory on a real shard, whose names are in the order of its inodes, or in none.
func BenchmarkTally(b *testing.B) {
	const files = 500_000
	shuffled := rand.Perm(files)
	for order, name := range map[string]func(int) []byte{
		"ordered":  func(i int) []byte { return fmt.Appendf(nil, "%08d", i) },
		"shuffled": func(i int) []byte { return fmt.Appendf(nil, "%08d", shuffled[i]) },
	} {
		b.Run(order, func(b *testing.B) {
			shard, err := storage.Open(b.TempDir(), New(), storage.Config{})
			if err != nil {
				b.Fatal(err)
			}
			defer shard.Close()
			fill(b, shard, files, name)
			for b.Loop() {
				var t Tally
				for stops := []Stop{{Ino: file.Root}}; len(stops) > 0 && err == nil; {
					err = shard.View(func(rd storage.Reader) error { stops = t.Walk(rd, stops, file.TallyPage); return nil })
				}
				if err != nil || t.Sum.Files != files+1 {
					b.Fatalf("%+v, %v", t.Sum, err)
				}
			}
			b.ReportMetric(float64(b.N*files)/b.Elapsed().Seconds(), "names/s")
		})
	}
}
