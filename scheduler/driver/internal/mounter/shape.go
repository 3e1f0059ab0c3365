package mounter

import (
	"encoding/binary"
	"errors"
	"fmt"

	"missingos/srv/dc"
)

const (
	// leastGroupBytes is the smallest block group with which resize2fs reaches 16 TiB.
	leastGroupBytes = 32 * dc.MiB

	// A journal takes its whole size in the image, and is read when the disk has lost its node.
	minJournalMiB, maxJournalMiB = 4, 64
)

var errNoSuperblock = errors.New("it has no superblock")

// groupBytesFor chooses the block groups of a new disk. Each group that is added later gets as many inodes as the first
// has, so the disk must fill at least half of that one.
func groupBytesFor(sizeBytes int64) int64 {
	bytes := int64(leastGroupBytes)
	for bytes < min(sizeBytes, groupBytes) {
		bytes *= 2
	}
	return bytes
}

func journalMiBFor(sizeBytes int64) int64 {
	return min(max(sizeBytes/dc.MiB/64, minJournalMiB), maxJournalMiB)
}

// A shape is what the superblock says of the sizes of a file system, and the size of its image.
type shape struct {
	imageBytes, bytes, freeBytes, groupBytes int64
	journalMiB                               int64 // 0 without a journal
	ours                                     bool  // it has our size of blocks, and meta_bg
}

func (l *loop) shape() (s shape, err error) {
	const superblockAt = 1024
	var super [1024]byte
	if _, err := l.device.ReadAt(super[:], superblockAt); err != nil {
		return s, err
	}
	// Offsets and values of struct ext4_super_block
	const (
		blocksLow, blocksHigh, freeLow, freeHigh = 0x4, 0x150, 0xc, 0x158
		logBlockKiB, groupBlocks, journalBytes   = 0x18, 0x20, 0x14c
		magic, isExt4                            = 0x38, 0xef53
		compatible, hasJournal                   = 0x5c, 0x4
		incompatible, metaBG                     = 0x60, 0x10
	)
	field := func(at int) int64 { return int64(binary.LittleEndian.Uint32(super[at:])) }
	if uint16(field(magic)) != isExt4 || field(groupBlocks) == 0 {
		return s, errNoSuperblock
	}
	s.bytes = (field(blocksHigh)<<32 | field(blocksLow)) * blockBytes
	s.freeBytes = (field(freeHigh)<<32 | field(freeLow)) * blockBytes
	s.groupBytes = field(groupBlocks) * blockBytes
	s.ours = dc.KiB<<field(logBlockKiB) == blockBytes && field(incompatible)&metaBG != 0
	if field(compatible)&hasJournal != 0 {
		s.journalMiB = max(1, field(journalBytes)/dc.MiB)
	}
	s.imageBytes, err = l.imageBytes()
	return s, err
}

// isShort tells whether the file system could be larger in its image. ext4 leaves out a last block group that cannot
// hold its tables, which take less than a sixteenth of a whole one.
func (s shape) isShort() bool {
	size := s.imageBytes
	if rest := size % s.groupBytes; rest < s.groupBytes/16 {
		size -= rest
	}
	return size-s.bytes >= blockBytes
}

// needsJournal tells whether the journal is to be replaced, or its replacement was interrupted. That takes a check of
// all files, so it is done only when a small disk grows.
func (s shape) needsJournal() bool {
	wanted := journalMiBFor(s.imageBytes)
	outgrown := s.isShort() && journalMiBFor(s.bytes) < maxJournalMiB && wanted >= 2*s.journalMiB
	fits := s.freeBytes+s.imageBytes-s.bytes >= 4*wanted*dc.MiB // tune2fs takes at most half of the free space
	return s.ours && fits && (outgrown || s.journalMiB == 0)
}

// journalSteps are the runs of tune2fs that replace an empty journal. They are not atomic, so the first asks for a full
// check, which corrects the bitmaps after a crash.
func (s shape) journalSteps() [][]string {
	return [][]string{
		{"-E", "force_fsck"}, {"-O", "^has_journal"}, {"-J", fmt.Sprint("size=", journalMiBFor(s.imageBytes))},
	}
}

func (l *loop) replaceJournal(s shape) error {
	for _, step := range s.journalSteps() {
		if err := errors.Join(l.run("tune2fs", step...), l.device.Sync()); err != nil {
			return err
		}
	}
	_, err := l.check()
	return err
}
