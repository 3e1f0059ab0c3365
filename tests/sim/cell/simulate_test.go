package cell

import (
	"os"
	"runtime"
	"testing"
)

func TestASmallCellIsPackedAndNothingWaitsThatFits(t *testing.T) {
	for seed := range uint64(3) {
		if packing, err := Simulate(NewWorkload(1000, seed), t.Output()); err != nil || packing < 0.92 { // at this size one job can ask for more than its zone has
			t.Errorf("seed %d: packed to %.3f: %v", seed, packing, err)
		}
	}
}

// The scheduler without log and network, on one core, its garbage collector included.
func BenchmarkAlone(b *testing.B) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	for b.Loop() {
		if _, err := Simulate(NewWorkload(20_000, 1), os.Stdout); err != nil {
			b.Fatal(err)
		}
	}
}
