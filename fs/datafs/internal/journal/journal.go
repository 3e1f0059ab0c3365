package journal

import (
	"encoding/binary"
	"slices"
	"sort"
)

// The superblock, and the extents of the journal that it has a copy of.
const (
	superAt, superBytes = 1024, 1024

	blockShiftAt         = 0x18
	magicAt, magic       = 0x38, 0xef53
	incompatAt, has64Bit = 0x60, 0x80
	roCompatAt, hasSums  = 0x64, 0x400
	rootAt, rootBytes    = 0x10c, 60

	extentMagic, extentBytes = 0xf30a, 12
	maxExtentBlocks          = 1 << 15 // a higher count marks an unwritten extent
	maxBlockShift            = 6
)

// A descriptor is a block of the journal with a tag for each block of metadata that follows it.
const (
	descriptorStart        = "\xc0\x3b\x39\x98\x00\x00\x00\x01"
	headerBytes, uuidBytes = 12, 16
	sameUUID, lastTag      = 2, 8

	// maxTags bounds the memory. It is enough for a journal of 1 GiB.
	maxTags = 1 << 18
)

var little, big = binary.LittleEndian, binary.BigEndian

// A Journal is that of one mount. The zero value takes every write for the content of files.
type Journal struct {
	blockBytes int64
	tagBytes   int
	wide       bool     // blocks have numbers of 64 bits
	extents    []extent // in order

	descriptors map[int64][]int64 // the blocks that each names, by its own
	named       map[int64]int32   // how many tags name a block
	tags        int
}

type extent struct{ from, to int64 } // in blocks

// Find reads where the journal of an image is. It fails only if read does, which it calls only within the image.
func Find(sizeBytes int64, read func(p []byte, off int64) error) (*Journal, error) {
	super := make([]byte, superBytes)
	if sizeBytes < superAt+superBytes {
		return &Journal{}, nil
	}
	if err := read(super, superAt); err != nil {
		return nil, err
	}
	shift := little.Uint32(super[blockShiftAt:])
	if little.Uint16(super[magicAt:]) != magic || shift > maxBlockShift {
		return &Journal{}, nil
	}
	j := &Journal{
		blockBytes: 1024 << shift, tagBytes: 8, wide: little.Uint32(super[incompatAt:])&has64Bit != 0,
		descriptors: map[int64][]int64{}, named: map[int64]int32{},
	}
	if little.Uint32(super[roCompatAt:])&hasSums != 0 {
		j.tagBytes = 16
	} else if j.wide {
		j.tagBytes = 12
	}
	root := super[rootAt:][:rootBytes]
	j.addExtents(root)
	for _, index := range entries(root, 1) {
		leaf, at := make([]byte, j.blockBytes), int64(little.Uint16(index[8:]))<<32|int64(little.Uint32(index[4:]))
		if at >= sizeBytes/j.blockBytes {
			continue
		}
		if err := read(leaf, at*j.blockBytes); err != nil {
			return nil, err
		}
		j.addExtents(leaf)
	}
	sort.Slice(j.extents, func(a, b int) bool { return j.extents[a].from < j.extents[b].from })
	return j, nil
}

// entries returns those of a node of an extent tree, if it has that depth.
func entries(node []byte, depth uint16) [][]byte {
	end := (1 + int(little.Uint16(node[2:]))) * extentBytes
	if little.Uint16(node) != extentMagic || little.Uint16(node[6:]) != depth || end > len(node) {
		return nil
	}
	return slices.Collect(slices.Chunk(node[extentBytes:end], extentBytes))
}

func (j *Journal) addExtents(leaf []byte) {
	for _, e := range entries(leaf, 0) {
		from, count := int64(little.Uint16(e[6:]))<<32|int64(little.Uint32(e[8:])), int64(little.Uint16(e[4:]))
		if count > maxExtentBlocks {
			count -= maxExtentBlocks
		}
		j.extents = append(j.extents, extent{from, from + count})
	}
}

// BlockBytes is the size of the filesystem's blocks.
func (j *Journal) BlockBytes() int64 { return j.blockBytes }

// Classify tells whether a write has only metadata. If so, announced has the offsets of the blocks that it enters in
// the journal and that were not in it.
func (j *Journal) Classify(p []byte, off int64) (metadata bool, announced []int64) {
	if len(j.extents) == 0 {
		return false, nil
	}
	for b := off / j.blockBytes; b*j.blockBytes < off+int64(len(p)); b++ {
		if j.contains(b) {
			for _, named := range j.tagsAt(p, b*j.blockBytes-off) {
				if j.named[named] == 0 {
					announced = append(announced, named*j.blockBytes)
				}
			}
		} else if j.named[b] == 0 && b != superAt/j.blockBytes {
			return false, nil
		}
	}
	return true, announced
}

// Written takes in a write that the device has accepted. The kernel overwrites a descriptor only when its blocks are in
// their places, or in a later one.
func (j *Journal) Written(p []byte, off int64) {
	if len(j.extents) == 0 {
		return
	}
	for b := off / j.blockBytes; b*j.blockBytes < off+int64(len(p)); b++ {
		if !j.contains(b) {
			continue
		}
		j.count(j.descriptors[b], -1)
		delete(j.descriptors, b)
		if tags := j.tagsAt(p, b*j.blockBytes-off); len(tags) > 0 && j.tags < maxTags {
			j.descriptors[b] = tags
			j.count(tags, 1)
		}
	}
}

func (j *Journal) count(tags []int64, by int32) {
	j.tags += int(by) * len(tags)
	for _, b := range tags {
		if j.named[b] += by; j.named[b] == 0 {
			delete(j.named, b)
		}
	}
}

func (j *Journal) contains(block int64) bool {
	i := sort.Search(len(j.extents), func(i int) bool { return j.extents[i].to > block })
	return i < len(j.extents) && j.extents[i].from <= block
}

// tagsAt returns the blocks that a descriptor names, if p has a whole one at that offset.
func (j *Journal) tagsAt(p []byte, at int64) (blocks []int64) {
	if at < 0 || at+j.blockBytes > int64(len(p)) || string(p[at:][:len(descriptorStart)]) != descriptorStart {
		return nil
	}
	p = p[at:][:j.blockBytes]
	for i := headerBytes; i+j.tagBytes <= len(p); i += j.tagBytes {
		block, flags := int64(big.Uint32(p[i:])), big.Uint16(p[i+6:])
		if j.wide {
			block |= int64(p[i+11]) << 32 // no image needs more of the high half
		}
		if blocks = append(blocks, block); flags&lastTag != 0 {
			break
		}
		if flags&sameUUID == 0 {
			i += uuidBytes
		}
	}
	return blocks
}
