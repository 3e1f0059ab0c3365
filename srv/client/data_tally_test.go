package client

import (
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

func TestTalliesRememberSoManyLinkedFilesAndSayWhatTheyAreUnsureOf(t *testing.T) {
	d := &Data{}
	d.linked.Store(file.MaxTallyLinked - 1) // by others
	tally := d.Tally(file.Root, false).(*tallier)
	meet := func(inos ...uint64) {
		for _, ino := range inos {
			tally.meet(&dcpb.DataLinked{Ino: ino, Names: 2})
		}
	}
	if meet(1, 1, 2, 2); tally.sum != (file.Tally{Files: 2}) {
		t.Errorf("one after the other: %+v", tally.sum)
	}
	if meet(3, 4, 3, 4); tally.sum != (file.Tally{Files: 5, Unsure: 1}) {
		t.Errorf("two at a time: %+v", tally.sum)
	}
	if tally.Close(); d.linked.Load() != file.MaxTallyLinked-1 {
		t.Errorf("%d are remembered afterwards", d.linked.Load())
	}
}

func TestTalliesKeepOnlySoMuchThatIsLeftToCount(t *testing.T) {
	d := &Data{}
	first, second := d.Tally(file.Root, false).(*tallier), d.Tally(file.Root, false).(*tallier)
	if err := first.leave(0, make([]*dcpb.DataStop, file.MaxTallyStops-1)); err != nil {
		t.Fatal(err)
	}
	if err := second.leave(0, make([]*dcpb.DataStop, 2)); dc.KindOf(err) != dc.NoSpace || len(second.stops) != 1 {
		t.Errorf("beyond the limit: %v, and %d are left", err, len(second.stops))
	}
	first.Close()
	first.Close()
	if second.Close(); d.stops.Load() != 0 {
		t.Errorf("%d are kept afterwards", d.stops.Load())
	}
}
