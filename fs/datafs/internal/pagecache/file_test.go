package pagecache

import (
	"testing"

	"missingos/fs/datafs/internal/twins"
	"missingos/srv/dc/file"
)

var (
	mapper    = Handle{Writes: true, Maps: true, Bypasses: true}
	firstPage = Use{Thread: 1, To: pageBytes}
)

func openAll(handles ...Handle) (*File[int], []*Conn[int]) {
	f := new(File[int])
	f.Saw(1)
	for key, h := range handles {
		f.Open(key, h, new(twins.Store))
	}
	return f, f.Conns()
}

func TestACachedHandleLearnsTheSizeAfterItsLastPageIsGone(t *testing.T) {
	f, conns := openAll(Handle{Cached: true})
	c := conns[0]
	c.Fill(firstPage)
	c.PagesEnd(10)
	f.Saw(2)
	for i, first := range []bool{true, false} {
		old := c.ShowsOldPages()
		drop := c.BeginDrop()
		withheld := c.Withholds()
		_, wait := c.Dropped(drop)
		again := c.EndDrop(drop, true)
		if old != first || withheld != first || wait != first || again != first {
			t.Errorf("drop %d: old %t, withheld %t, wait %t, again %t; want all %t", i, old, withheld, wait, again, first)
		}
	}
	if c.Outdated() || !c.NeedsCheck() {
		t.Error("the pages should be current, and checked before each read")
	}
}

func TestWritesDropNothingThatIsRight(t *testing.T) {
	f, conns := openAll(mapper, Handle{Bypasses: true})
	c := conns[0]
	c.Fill(firstPage)
	applied, _ := c.BeginWrite(firstPage, Removed)
	f.Changed(c, applied, true)
	c.EndWrite()
	f.Advance(1, 2)
	f.Saw(2)
	if got := f.Outdated(nil); len(got) > 0 || c.Version() != 2 {
		t.Errorf("%d connections are outdated, and the writer has version %d", len(got), c.Version())
	}
}

func TestAReadRacesWithALaterRequestOfTheSameCall(t *testing.T) {
	_, conns := openAll(mapper)
	c := conns[0]
	c.BeginWrite(firstPage, Removed)
	c.Fill(Use{2, pageBytes, 2 * pageBytes})
	first := c.EndWrite()
	c.BeginWrite(Use{1, pageBytes, 2 * pageBytes}, Removed)
	if second := c.EndWrite(); first || !second {
		t.Errorf("the requests have raced: %t, %t; want only the second", first, second)
	}
}

func TestPagesLackOtherConnectionsStoresUntilTheyAreDropped(t *testing.T) {
	_, conns := openAll(mapper, mapper, mapper, Handle{Bypasses: true})
	a, b, late, reader := conns[0], conns[1], conns[2], conns[3]
	a.Fill(firstPage)
	b.Fill(firstPage)
	reader.Fill(firstPage)
	if !a.MayHaveStores() || late.MayHaveStores() || reader.MayHaveStores() {
		t.Error("stores should need pages, and a handle that can map them")
	}
	a.Stored([]file.Range{{To: 4096}})
	late.Fill(firstPage)
	if lacks(a, 0) != nil || len(lacks(b, 0)) != 1 || lacks(b, 4096) != nil || lacks(late, 0) != nil {
		t.Error("only another connection's earlier pages should lack the stores")
	}
	b.Dropped(b.BeginDrop())
	if lacks(b, 0) != nil {
		t.Error("that has outlived the pages")
	}
}

func lacks(c *Conn[int], off int64) []Stores[int] { return c.LacksStores(off, off+4096) }

func TestOnlyTheBytesThatAConnectionHasStoredCountAgainstIt(t *testing.T) {
	_, conns := openAll(mapper, mapper)
	a, b := conns[0], conns[1]
	a.Fill(firstPage)
	b.Stored([]file.Range{{From: 0, To: 8}, {From: 100, To: 108}})
	if a.LacksStores(8, 100) != nil || len(a.LacksStores(7, 101)) != 2 {
		t.Errorf("it lacks %v", a.LacksStores(0, 4096))
	}
	for i := range int64(2 * maxStoredRanges) {
		b.Stored([]file.Range{{From: 200 + 2*i, To: 201 + 2*i}})
	}
	if all := a.LacksStores(0, 1<<20); len(all) > maxStoredRanges || a.LacksStores(0, 1) == nil {
		t.Errorf("it keeps %d ranges, or has forgotten the first", len(all))
	}
}

func TestTheConnectionThatCouldMapTheFileFirstWinsAClash(t *testing.T) {
	f, conns := openAll(Handle{Bypasses: true}, mapper)
	reader, first := conns[0], conns[1]
	second := f.Open(reader.Key, mapper, nil)
	first.Fill(firstPage)
	second.Fill(firstPage)
	first.Stored([]file.Range{{To: 1}})
	second.Stored([]file.Range{{To: 1}})
	firstYields, secondYields := lacks(first, 0)[0].Earlier, lacks(second, 0)[0].Earlier
	if firstYields || !secondYields || first.Earlier() != nil || len(second.Earlier()) != 1 {
		t.Errorf("the first yields: %t; the second yields: %t", firstYields, secondYields)
	}

	_, resumed := openAll(mapper, mapper)
	resumed[0].Arrived(second.Arrival())
	resumed[1].Arrived(first.Arrival())
	resumed[1].Fill(firstPage)
	if len(resumed[0].Earlier()) != 1 {
		t.Error("the order has not outlived a restart")
	}
}
