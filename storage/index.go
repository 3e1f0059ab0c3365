package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"unsafe"

	"github.com/dgraph-io/badger/v4/pb"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/runtime/protoiface"
)

// Badger verifies a table's index and bloom filter when it opens the table, and from then on reads them through the
// mapping of the file, where later damage would hide rows. So those pages of the mapping are replaced by a verified
// copy in the process's own memory.
//
// The one moment at which our code can see a new table before any reader is when Badger decodes the checksum of its
// index with package proto, so that decoder is wrapped. It also decodes the checksums of blocks, where a compaction
// would not notice an error. The tests in index_test.go fail if either stops working.
func init() {
	methods := new(pb.Checksum).ProtoReflect().ProtoMethods()
	unmarshal := methods.Unmarshal
	methods.Unmarshal = func(in protoiface.UnmarshalInput) (out protoiface.UnmarshalOutput, err error) {
		out, err = unmarshal(in)
		sum := in.Message.Interface().(*pb.Checksum)
		if err != nil || sum.Algo != pb.Checksum_CRC32C {
			sum.Algo, sum.Sum = pb.Checksum_CRC32C, math.MaxUint64 // matches nothing; see mismatch in merge.go
			return out, nil
		}
		// The checksum of the index is followed by nothing but its length. So is that of a decompressed block.
		if cap(in.Buf) == len(in.Buf)+4 && calledFrom("/table.OpenTable") && calledFrom(".(*Table).initIndex") {
			err = detachIndex(in.Buf)
		}
		return out, err
	}
}

// detachIndex is given the checksum at the end of a mapped table that nobody reads yet. Before it lie the index and the
// length of the index. The file has been synced, and Badger unmaps the copy together with the rest.
func detachIndex(sum []byte) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // a damaged length leads out of the mapping
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the index of the table cannot be read: %v", p)
		}
	}()
	lengthAt := unsafe.Add(unsafe.Pointer(unsafe.SliceData(sum)), -4)
	length := int(binary.BigEndian.Uint32(unsafe.Slice((*byte)(lengthAt), 4)))
	index := unsafe.Add(lengthAt, -length)
	// A match proves that the length is right, and so that only the table's own pages are replaced.
	if !sumMatches(unsafe.Slice((*byte)(index), length), sum) {
		return errors.New("the index of the table does not match its checksum")
	}
	inPage := int(uintptr(index) % uintptr(os.Getpagesize()))
	start := unsafe.Add(index, -inPage)
	pages := unsafe.Slice((*byte)(start), inPage+length+4+cap(sum))
	content := bytes.Clone(pages)
	if _, err := unix.MmapPtr(-1, 0, start, uintptr(len(pages)), unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_FIXED|unix.MAP_PRIVATE|unix.MAP_ANONYMOUS); err != nil {
		return fmt.Errorf("map memory for the index of a table: %w", err)
	}
	copy(pages, content) // Badger verifies the copy next
	return nil
}
