package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"missingos/srv/dc"
)

func TestACompactionThatCannotCreateItsTablesIsNoticed(t *testing.T) {
	t.Parallel()
	cfg, reports := replaceable(t)
	s := openUncollected(t, cfg)
	s.Apply([]Entry{damageEntry(1), damageEntry(2)})
	compactNow(t, s)
	must(t, readRightOrFail(t, s, 2))
	if reports.Load() != 0 {
		t.Fatal("a good compaction is reported as damage")
	}

	s.Apply([]Entry{damageEntry(3)})
	s.cfg.hooks.step = func(name string) error {
		for id := 1; name == "flatten" && id < 20; id++ {
			// Badger cannot create a table whose name is taken.
			if err := os.Mkdir(filepath.Join(s.gen.path, fmt.Sprintf("%06d.sst", id)), 0o700); !os.IsExist(err) {
				must(t, err)
			}
		}
		return nil
	}
	compactNow(t, s)
	if err := readRightOrFail(t, s, 3); err != nil && (!errors.Is(err, dc.Corrupt) || reports.Load() == 0) {
		t.Errorf("got %v after %d reports, want reported damage", err, reports.Load())
	}
}
