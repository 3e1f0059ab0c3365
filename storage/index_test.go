package storage

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"github.com/dgraph-io/badger/v4/fb"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// blockEnds returns where the blocks of a table end. The index follows the last one.
func blockEnds(table []byte) (ends []int) {
	rest, _ := cutSized(table)
	_, content := cutSized(rest)
	index := fb.GetRootAsTableIndex(content, 0)
	var block fb.BlockOffset
	for i := range index.OffsetsLength() {
		index.Offsets(&block, i)
		ends = append(ends, int(block.Offset()+block.Len()))
	}
	return ends
}

func TestDamageOfTheIndexOfAnOpenTableChangesNoAnswer(t *testing.T) {
	t.Parallel()
	for _, merged := range []bool{false, true} { // tables that Badger found, and one that it has made
		dir := twoTables(t)
		cfg, reports := replaceable(t)
		s := mustOpen(t, dir, cfg)
		if merged {
			must(t, s.gen.flatten(func() bool { return false }))
		}
		for _, name := range filesLike(t, dir, "db-1/*.sst") {
			content, err := os.ReadFile(name)
			must(t, err)
			ends := blockEnds(content)
			for at := ends[len(ends)-1]; at < len(content); at++ {
				flipBit(t, name, 8*at+at%8)
			}
		}
		must(t, readRightOrFail(t, s, 2))
		if err := s.Scrub(t.Context()); !errors.Is(err, dc.Corrupt) || reports.Load() == 0 {
			t.Errorf("the scrub returned %v after %d reports", err, reports.Load())
		}
		mustClose(t, s)
	}
}

func TestDamageOfTheChecksumOfABlockIsNeverServed(t *testing.T) {
	t.Parallel()
	source := twoTables(t)
	content, err := os.ReadFile(filesLike(t, source, "db-1/*.sst")[1])
	must(t, err)
	end := blockEnds(content)[1]
	_, sum := cutSized(content[:end])
	first := end - 4 - len(sum)
	// Its tag, its last byte, and the low byte of its length.
	for _, bit := range []int{8 * first, 8*first + 2, 8*first + 4, 8*(end-5) + 7, 8 * (end - 1), 8*(end-1) + 5} {
		dir := clone(t, source)
		cfg, reports := replaceable(t)
		s := mustOpen(t, dir, cfg)
		flipBit(t, filesLike(t, dir, "db-1/*.sst")[1], bit)
		if err := readRightOrFail(t, s, 2); !errors.Is(err, dc.Corrupt) || reports.Load() == 0 {
			t.Errorf("bit %d: %v, %d reports", bit, err, reports.Load())
		}
		mustClose(t, s)
	}
}

func TestAnIndexWithAWrongLengthIsNotDetached(t *testing.T) {
	t.Parallel()
	name := filesLike(t, twoTables(t), "db-1/*.sst")[0]
	content, err := os.ReadFile(name)
	must(t, err)
	rest, sum := cutSized(content)
	f, err := os.Open(name)
	must(t, err)
	defer f.Close()
	mapped, err := unix.Mmap(int(f.Fd()), 0, len(content), unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(mapped)
	for bit := 8 * (len(rest) - 4); bit < 8*len(rest); bit++ {
		flipBit(t, name, bit)
		if detachIndex(mapped[len(rest):len(rest)+len(sum)]) == nil {
			t.Fatalf("bit %d is not noticed", bit)
		}
		flipBit(t, name, bit)
	}
	if err := detachIndex(mapped[len(rest) : len(rest)+len(sum)]); err != nil || !bytes.Equal(mapped, content) {
		t.Errorf("an intact index: %v", err)
	}
}
