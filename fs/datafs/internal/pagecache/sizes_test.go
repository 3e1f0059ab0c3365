package pagecache

import (
	"testing"

	"missingos/fs/datafs/internal/twins"
)

func TestOnlyReadersLackASizeAndOnlyANewOne(t *testing.T) {
	var f File[string]
	reader := f.Open("reader", Handle{Reads: true}, new(twins.Store))
	f.Open("appender", Handle{Writes: true}, new(twins.Store))
	for _, step := range []struct {
		name    string
		do      func()
		lacking int
	}{
		{"another node's overwrite", func() { f.Saw(1) }, 0},
		{"its append", func() { f.Resized(2); f.Saw(2) }, 1},
		{"an overwrite here", func() { f.Changed(nil, false, false) }, 0},
		{"an append here", func() { f.Changed(nil, false, true) }, 1},
		{"its commit", func() { f.Resized(3); f.Saw(3); f.Advance(2, 3) }, 0},
	} {
		step.do()
		if got := len(f.LackingSize(nil)); got != step.lacking {
			t.Errorf("after %s, %d connections lack the size, want %d", step.name, got, step.lacking)
		}
		reader.EndDrop(reader.BeginDrop(), true)
	}
}

func TestOnlyTheFirstChangesOfAPeriodWait(t *testing.T) {
	var f File[string]
	f.Open("reader", Handle{Reads: true}, new(twins.Store))
	for range 2 {
		var spent Budget
		for _, most := range []Budget{ForWrites, ForCommits} {
			for spent <= most && f.Spend(most) {
				spent++
			}
			if spent != most || f.AwaitsResize() != (most == ForWrites) {
				t.Errorf("%d of %d changes have waited, and AwaitsResize is %v", spent, most, f.AwaitsResize())
			}
		}
		f.BeginPeriod(false)
	}
}
