package file

import (
	"strings"
	"testing"

	"missingos/srv/dc"
)

func FuzzOriginalPath(f *testing.F) {
	for _, name := range []string{"f", "f@20260102-030405.000000", "@", strings.Repeat("x", dc.MaxNameBytes)} {
		f.Add(name, int64(1.8e18))
	}
	f.Fuzz(func(t *testing.T, name string, removed int64) {
		if name == "" || name == ".dc" || strings.Contains(name, "/") {
			t.Skip("not a name")
		}
		entry := DatedName(name, removed)
		got, exact := OriginalPath("data/.dc/trash/t/.dc/trash/" + entry + "/f")
		if len(entry) > dc.MaxNameBytes || exact && got != "data/t/"+name+"/f" || !exact && len(name) < 200 {
			t.Errorf("%q became %q, and then %q (exact: %v)", name, entry, got, exact)
		}
	})
}
