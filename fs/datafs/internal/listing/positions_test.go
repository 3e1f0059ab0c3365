package listing

import (
	"fmt"
	"testing"
)

func TestPositionsOfAHugeDirectoryAreThinned(t *testing.T) {
	var p positions
	name := func(off uint64) string { return fmt.Sprintf("%08d", off) }
	const last = firstOff + 2*maxPositions
	for off := uint64(firstOff); off <= last; off++ {
		if got := p.offset(name(off), off); got != off {
			t.Fatalf("%s has offset %d", name(off), got)
		}
	}
	if len(p.names) > maxPositions {
		t.Errorf("%d names are kept, the limit is %d", len(p.names), maxPositions)
	}
	for off, want := range map[uint64]uint64{
		firstOff + 1: firstOff, firstOff + 3*dirPage + 7: firstOff + 3*dirPage, last - 7: last - 7, last + 9: last,
	} {
		if got, at := p.nearest(off); at != want || got != name(want) {
			t.Errorf("nearest to %d: %s at %d, want %d", off, got, at, want)
		}
	}
}
