package storage

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"missingos/srv/dc"
)

// Badger takes 15% of a memtable in one transaction. Few rows go by a writer, many by a loader.
func TestAnEntryTooBigForOneTransactionIsWritten(t *testing.T) {
	for _, rows := range []int{loadRows / 2, 2 * loadRows} {
		dir, sizeBytes := t.TempDir(), minMemTableBytes/2/rows
		var lines []string
		for i := range rows {
			lines = append(lines, fmt.Sprintf("big %03d %d", i, sizeBytes))
		}
		s := mustOpen(t, dir, testConfig(t))
		s.Apply([]Entry{entry(1, lines...)})
		mustClose(t, s)
		s = mustOpen(t, dir, testConfig(t))
		for i := range rows {
			key := fmt.Sprintf("%03d", i)
			if got := value(t, s, key); got != strings.Repeat(key+".", sizeBytes/4) {
				t.Errorf("row %d of %d has %d bytes, want %d", i, rows, len(got), sizeBytes)
			}
		}
		mustClose(t, s)
	}
}

func TestTheValueLogStaysEmpty(t *testing.T) {
	dir := t.TempDir()
	s := mustOpen(t, dir, testConfig(t))
	for i, n := range []int{1000, chunkBytes, chunkBytes + 1, chunkBytes + 2*dc.KiB, 2 * dc.MiB} {
		s.Apply([]Entry{entry(i+1, fmt.Sprintf("big k%d %d", i, n))})
	}
	mustClose(t, s)
	logs := 0
	walk(t, dir, func(rel string, _ os.FileInfo, content []byte) {
		if filepath.Ext(rel) != ".vlog" {
			return
		}
		logs++
		const headerBytes = 20
		if n := len(trimZeros(content)); n > headerBytes {
			t.Errorf("%s holds %d bytes", rel, n)
		}
	})
	if logs == 0 {
		t.Error("Badger has no value log where it had one")
	}
}
