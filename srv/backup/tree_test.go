package backup

import (
	"bytes"
	"errors"
	"testing"

	"missingos/srv/dc"
)

func TestADestinationHoldsOneTreeOrTheWholeCluster(t *testing.T) {
	// Releases before 0.14 refuse any format but 1.
	formats := map[string]string{"": "1", "/dc/data": "2", "/dc/data/a": "2"}
	for path, number := range formats {
		f := newFixture(t, false)
		f.cfg.Path = path
		if m, _ := f.create(); m.Path != path {
			t.Errorf("the manifest has the path %q, want %q", m.Path, path)
		}
		for _, name := range []string{configName, configCopyName} {
			if text := f.store.objects[name]; !bytes.HasPrefix(text, []byte("missingos-backup repository "+number)) {
				t.Errorf("%s for %q: got %s, want format %s", name, path, text, number)
			}
		}
		for f.cfg.Path = range formats {
			if _, err := f.tryCreate(); errors.Is(err, dc.Conflict) == (f.cfg.Path == path) {
				t.Errorf("a backup of %q after one of %q: got %v", f.cfg.Path, path, err)
			}
		}
		f.mustVerify()
	}
}
