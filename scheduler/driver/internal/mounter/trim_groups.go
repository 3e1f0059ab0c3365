package mounter

import (
	"encoding/binary"
	"io"
	"slices"
)

// A groupState is the part of a block group's descriptor that tells whether to trim it early.
type groupState struct {
	freeBlocks, checksum uint16
	unused               bool // none of its blocks has been allocated
}

// readGroupStates reads the descriptors, which the kernel keeps current in the cache of a mounted device. It returns
// none unless they are laid out as in the disks that this package makes.
func readGroupStates(device io.ReaderAt, sizeBytes int64) (states []groupState, bytesEach int64) {
	const (
		shiftAt, perGroupAt, incompatAt, descriptorBytesAt, firstMetaAt = 0x18, 0x20, 0x60, 0xfe, 0x104
		metaGroups, descriptorBytes, minBlocks                          = 0x10, 64, 1024
		freeAt, flagsAt, checksumAt, uninitialized                      = 0xc, 0x12, 0x1e, 2
	)
	le, block := binary.LittleEndian, make([]byte, blockBytes)
	_, err := device.ReadAt(block, 0)
	super := block[1024:]
	if err != nil || 1024<<le.Uint32(super[shiftAt:]) != blockBytes || le.Uint32(super[incompatAt:])&metaGroups == 0 ||
		le.Uint16(super[descriptorBytesAt:]) != descriptorBytes || le.Uint32(super[firstMetaAt:]) != 0 ||
		le.Uint32(super[perGroupAt:]) < minBlocks {
		return nil, 0
	}
	bytesEach = int64(le.Uint32(super[perGroupAt:])) * blockBytes
	// Each block of descriptors begins the first of its groups. Only in group 0 does a superblock come before it.
	for off := int64(0); off < sizeBytes; off = int64(len(states)) * bytesEach {
		if _, err := device.ReadAt(block, max(off, blockBytes)); err != nil {
			break
		}
		for d := range slices.Chunk(block, descriptorBytes) {
			unused := le.Uint16(d[flagsAt:])&uninitialized != 0
			states = append(states, groupState{le.Uint16(d[freeAt:]), le.Uint16(d[checksumAt:]), unused})
		}
	}
	return states[:min(int64(len(states)), (sizeBytes+bytesEach-1)/bytesEach)], bytesEach
}
