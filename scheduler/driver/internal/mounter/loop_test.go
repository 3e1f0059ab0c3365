package mounter

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/tests/need"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// formatted returns a disk whose device is the image itself.
func formatted(t *testing.T, sizeBytes int64) *loop {
	if _, err := FindProgram("debugfs"); err != nil {
		need.Missing(t, "e2fsprogs")
	}
	f, err := os.Create(filepath.Join(t.TempDir(), "image"))
	must(t, err)
	t.Cleanup(func() { f.Close() })
	l := &loop{image: f, device: f}
	must(t, f.Truncate(sizeBytes))
	must(t, l.format())
	return l
}

func prepared(t *testing.T, l *loop) shape {
	t.Helper()
	_, err := l.prepare()
	must(t, err)
	must(t, l.run("e2fsck", "-fn"))
	s, err := l.shape()
	must(t, err)
	return s
}

func TestOnlyDamageBringsTheAdviceToRollBack(t *testing.T) {
	for change, want := range map[string]bool{"feature FEATURE_C20": false, "zap_block 0": true, "zap_block 1": true} {
		l := formatted(t, 16*dc.MiB)
		must(t, l.run("debugfs", "-w", "-R", change))
		if _, err := l.prepare(); err == nil || strings.Contains(err.Error(), "roll it back") != want {
			t.Errorf("%s: %v", change, err)
		}
	}
}

func TestAGrownDiskHasTheInodesAndTheJournalOfItsSize(t *testing.T) {
	const grown = 4 * dc.GiB
	for _, mib := range []int64{16, 33, 65, 140} {
		l := formatted(t, mib*dc.MiB)
		must(t, l.image.Truncate(grown+dc.MiB))
		if s := prepared(t, l); s.journalMiB != maxJournalMiB || s.isShort() || s.needsJournal() {
			t.Errorf("from %d MiB: %+v", mib, s)
		}
		var count [4]byte
		_, err := l.image.ReadAt(count[:], 1024)
		must(t, err)
		if inodes := binary.LittleEndian.Uint32(count[:]); inodes < grown/(16*dc.KiB) {
			t.Errorf("from %d MiB: %d inodes", mib, inodes)
		}
	}
}

// blocksOf returns the blocks of an image that are not zeros, by their offsets.
func blocksOf(t *testing.T, l *loop) map[int64][]byte {
	blocks := map[int64][]byte{}
	for at := int64(0); ; at += blockBytes {
		var err error
		if at, err = l.image.Seek(at, unix.SEEK_DATA); err != nil {
			return blocks
		}
		b := make([]byte, blockBytes)
		_, err = l.image.ReadAt(b, at)
		if must(t, err); bytes.Count(b, []byte{0}) < len(b) {
			blocks[at] = b
		}
	}
}

// Of the blocks that a step changes, a crash leaves only one or all but one.
func TestACrashWhileTheJournalIsReplacedLeavesAWholeDisk(t *testing.T) {
	const grown = 512 * dc.MiB
	l, crashed := formatted(t, 128*dc.MiB), formatted(t, grown)
	must(t, l.image.Truncate(grown))
	must(t, l.run("resize2fs", "-f"))
	try := func(most map[int64][]byte, at int64, other []byte) {
		must(t, errors.Join(crashed.image.Truncate(0), crashed.image.Truncate(grown)))
		blocks := maps.Clone(most)
		blocks[at] = other
		for at, b := range blocks {
			_, err := crashed.image.WriteAt(b, at)
			must(t, err)
		}
		if prepared(t, crashed).journalMiB == 0 {
			t.Error("it has no journal")
		}
	}
	for _, step := range (shape{imageBytes: grown}).journalSteps() {
		before := blocksOf(t, l)
		must(t, l.run("tune2fs", step...))
		after := blocksOf(t, l)
		for at := range after {
			if !bytes.Equal(before[at], after[at]) {
				t.Log(step, "block", at/blockBytes)
				try(before, at, after[at])
				try(after, at, before[at])
			}
		}
	}
}

// resize2fs first marks the file system for a check, and writes the new superblock after all else is synced.
func TestACrashWhileADiskGrowsLeavesAWholeDisk(t *testing.T) {
	for _, oldBlocks := range []int64{1, 2} { // the superblock, and the descriptors of the groups
		l := formatted(t, 20*dc.MiB)
		must(t, l.run("tune2fs", "-E", "force_fsck"))
		before := blocksOf(t, l)
		must(t, l.image.Truncate(512*dc.MiB))
		must(t, l.run("resize2fs", "-f"))
		for block := range oldBlocks {
			_, err := l.image.WriteAt(before[block*blockBytes], block*blockBytes)
			must(t, err)
		}
		if s := prepared(t, l); s.isShort() {
			t.Errorf("%+v", s)
		}
	}
}
