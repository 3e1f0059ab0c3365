package pagecache

import (
	"testing"
	"time"
)

func TestOnlyAThreadThatHasJustClosedManyFilesScans(t *testing.T) {
	const thread = 7
	for _, c := range []struct {
		name           string
		closer, opener uint32
		closes         int
		between, after time.Duration
		want           bool
	}{
		{"enough files", thread, thread, ScanFrom, scanPause, scanPause, true},
		{"many files", thread, thread, 10 * ScanFrom, 0, 0, true},
		{"no file", thread, thread, 0, 0, 0, false},
		{"too few files", thread, thread, ScanFrom - 1, 0, 0, false},
		{"pauses between them", thread, thread, ScanFrom, scanPause + 1, 0, false},
		{"a pause after them", thread, thread, ScanFrom, 0, scanPause + 1, false},
		{"another thread of the same slot", thread, thread + scanSlots, ScanFrom, 0, 0, false},
		{"threads of other pid namespaces", 0, 0, ScanFrom, 0, 0, false},
	} {
		var s Scans
		var now time.Duration
		for range c.closes {
			now += c.between
			s.Closed(c.closer, now)
		}
		if got := s.Has(c.opener, now+c.after); got != c.want {
			t.Errorf("%s: scans is %v, want %v", c.name, got, c.want)
		}
	}
}

func TestNoThreadScansForAWhileAfterAWrongPrediction(t *testing.T) {
	var s Scans
	s.Mispredicted(0)
	for range ScanFrom {
		s.Closed(1, ScanRest-1)
	}
	if during, after := s.Has(1, ScanRest-1), s.Has(1, ScanRest); during || !after {
		t.Errorf("scans is %v during the rest and %v after it, want false and true", during, after)
	}
}
