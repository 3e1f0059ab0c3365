package edits

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"
)

func writeAt(file, data []byte, offset int) []byte {
	file = append(file, make([]byte, max(0, offset+len(data)-len(file)))...)
	copy(file[offset:], data)
	return file
}

func TestSinceGivesWhatATruncatedFileWouldHold(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var log Log
		var file []byte
		var truncated Version
		var appended, patched int
		stored, now := []byte("old"), Version{1, 3}
		writes := rapid.IntRange(1, 3*maxRuns).Draw(t, "writes")
		before, offsets := rapid.IntRange(0, writes-1).Draw(t, "before"), rapid.IntRange(-1, 12).Draw(t, "offsets")
		for i := range writes {
			if i == before {
				truncated, file, appended, patched = now, nil, 0, 0
			}
			data := bytes.Repeat([]byte{byte(i + 1)}, rapid.IntRange(1, 3).Draw(t, "length"))
			if offset := rapid.IntRange(-1, offsets).Draw(t, "offset"); offset < 0 {
				log, appended = log.Append(now, len(data), now.Revision+2), appended+1
				stored, file = append(stored, data...), append(file, data...)
			} else {
				log, patched = log.Patch(now, uint64(offset), len(data), now.Revision+2), patched+1
				stored, file = writeAt(stored, data, offset), writeAt(file, data, offset)
			}
			now = Version{now.Revision + 2, uint64(len(stored))}
		}
		got, ok := log.Since(truncated, stored, now.Revision, false)
		if mustKnow := patched == 0 || appended == 0 && patched <= maxRuns; (ok || mustKnow) && !bytes.Equal(got, file) {
			t.Fatalf("got %v, %v; want %v", got, ok, file)
		}
		if _, ok := log.Since(truncated, stored, now.Revision, true); ok != (patched == 0) {
			t.Fatalf("only appends: got %v after %d patches", ok, patched)
		}
	})
}

func TestAnUnrecordedChangeVoidsTheLog(t *testing.T) {
	old := Version{1, 3}
	log := Log("").Append(old, 1, 2)
	for _, l := range []Log{log, log.Append(Version{3, 4}, 1, 4)} {
		if got, ok := l.Since(old, []byte("old++"), 4, false); ok {
			t.Errorf("%q gives %q", l, got)
		}
	}
}

func TestTheStoredFormStays(t *testing.T) {
	got := Log("").Append(Version{1, 3}, 1, 2).Append(Version{2, 4}, 2, 3).
		Patch(Version{3, 6}, 6, 1, 4).Patch(Version{4, 7}, 0, 2, 5).Patch(Version{5, 7}, 0, 2, 6)
	if want := Log([]byte{6, 1, 0, 3, 3, 3, 1, 6, 1, 4, 2, 0, 2}); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzLog(f *testing.F) {
	f.Add(string(Log("").Append(Version{1, 3}, 1, 2)), []byte("old+"))
	f.Fuzz(func(t *testing.T, text string, value []byte) {
		Log(text).Since(Version{1, 3}, value, 2, false)
		if n := len(Log(text).Append(Version{2, 4}, 1, 3).runs(3)); n == 0 {
			t.Error("the log does not decode after an append")
		}
	})
}
