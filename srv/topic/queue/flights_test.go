package queue

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"missingos/storage/machine/topic"
)

func TestTableAndHeapAgainstMaps(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var table flightTable
		var heap flightHeap
		flights, ranks, counts := map[place]*flight{}, map[*flight]int64{}, map[uint32]int{}
		for range 200 {
			at := place{rapid.Uint32Range(0, 1).Draw(t, "partition"), rapid.Uint64Range(0, 40).Draw(t, "offset")}
			f := flights[at]
			switch {
			case table.find(at) != f:
				t.Fatalf("another flight at %v", at)
			case f == nil:
				f = &flight{Flight: topic.Flight{Offset: at.offset}, partition: at.partition}
				flights[at], ranks[f] = f, rapid.Int64Range(-50, 50).Draw(t, "rank")
				table.add(f)
				heap.push(f, ranks[f])
				counts[at.partition]++
			default:
				table.remove(f)
				heap.remove(f)
				delete(flights, at)
				delete(ranks, f)
				counts[at.partition]--
			}
			if table.total != len(flights) || len(slices.Collect(table.all)) != len(flights) || table.in(at.partition) != counts[at.partition] {
				t.Fatalf("the table counts %d, want %d", table.total, len(flights))
			}
			if len(ranks) > 0 && ranks[heap.top()] != slices.Min(slices.Collect(maps.Values(ranks))) {
				t.Fatal("the least is not on top")
			}
		}
	})
}
