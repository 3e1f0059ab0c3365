package journal

import (
	"slices"
	"testing"
)

const testBlock = 1024

// testImage has its journal in the blocks 4 to 7. With deep, block 2 has the extent.
func testImage(deep bool) []byte {
	image := make([]byte, 8*testBlock)
	super := image[superAt:]
	little.PutUint16(super[magicAt:], magic)
	little.PutUint32(super[incompatAt:], has64Bit)
	little.PutUint32(super[roCompatAt:], hasSums)
	leaf := super[rootAt:]
	if deep {
		copy(leaf, []byte{0: 0x0a, 1: 0xf3, 2: 1, 6: 1, 16: 2})
		leaf = image[2*testBlock:]
	}
	copy(leaf, []byte{0: 0x0a, 1: 0xf3, 2: 1, 16: 4, 20: 4})
	return image
}

func find(image []byte) *Journal {
	j, _ := Find(int64(len(image)), func(p []byte, off int64) error { copy(p, image[off:][:len(p)]); return nil })
	return j
}

func descriptor(first, second uint32) []byte {
	p := make([]byte, testBlock)
	copy(p, descriptorStart)
	big.PutUint32(p[12:], first)
	big.PutUint32(p[44:], second)
	big.PutUint32(p[48:], sameUUID|lastTag)
	return p
}

func TestABlockIsMetadataWhileTheJournalNamesIt(t *testing.T) {
	for _, deep := range []bool{false, true} {
		j, plain := find(testImage(deep)), make([]byte, testBlock)
		for i, step := range []struct {
			p         []byte
			block     int64
			metadata  bool
			announced []int64
		}{
			{plain, 1, true, nil},
			{descriptor(20, 21), 8, false, nil}, // in a file
			{plain, 20, false, nil},
			{descriptor(20, 21), 4, true, []int64{20 * testBlock, 21 * testBlock}},
			{descriptor(21, 30), 7, true, []int64{30 * testBlock}},
			{make([]byte, 2*testBlock), 20, true, nil},
			{make([]byte, 3*testBlock), 20, false, nil},
			{plain, 4, true, nil},
			{plain, 20, false, nil},
			{plain, 21, true, nil},
		} {
			metadata, announced := j.Classify(step.p, step.block*testBlock)
			if metadata != step.metadata || !slices.Equal(announced, step.announced) {
				t.Errorf("step %d: got %v, %v, want %v, %v", i, metadata, announced, step.metadata, step.announced)
			}
			j.Written(step.p, step.block*testBlock)
		}
	}
}

func FuzzJournal(f *testing.F) {
	f.Add(testImage(false), descriptor(1, 2), uint32(4*testBlock))
	f.Add(testImage(true), descriptor(1, 2), uint32(4*testBlock+512))
	f.Fuzz(func(t *testing.T, image, p []byte, off uint32) {
		j := find(image)
		j.Written(p, int64(off))
		if _, announced := j.Classify(p, int64(off)); len(announced) > 0 && j.tags < maxTags {
			t.Errorf("%v are announced twice", announced)
		}
		if j.Written(make([]byte, len(p)), int64(off)); j.tags != 0 || len(j.named) > 0 {
			t.Errorf("%d tags are left", j.tags)
		}
	})
}
