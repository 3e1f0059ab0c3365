package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/block"
)

const (
	writers      = 100
	recordBytes  = 1280 * dc.KiB // 10 million fill 80% of a disk of 16 TB
	pageBytes    = 4 * dc.KiB
	perSegment   = dc.GiB / recordBytes
	segmentBytes = perSegment * recordBytes
)

// idOf returns the id of the ith block that was written.
func idOf(i int) file.BlockID {
	return file.BlockID{Node: uint32(1 + i%writers), Boot: 1, Seq: uint64(i / writers)}
}

// scatter permutes the numbers below n.
func scatter(i, n int) int {
	const prime = 2654435761
	return int(int64(i) * prime % int64(n))
}

// createStore makes a store as release 0.13 leaves it, but with sparse segments. Its blocks can be listed and deleted,
// and not read.
func createStore(dir string, blocks int) error {
	if err := block.RefuseOlder(dir); err != nil {
		return err
	}
	identity, err := os.ReadFile(filepath.Join(dir, "IDENTITY"))
	if err != nil {
		return err
	}
	le, salt, segments := binary.LittleEndian, identity[8:16], blocks/perSegment+1
	b := append(make([]byte, 0, 33*blocks), "DCI2"...)
	b = le.AppendUint32(append(b, salt...), uint32(segments))
	for n := 1; n <= segments; n++ {
		b = le.AppendUint64(le.AppendUint32(b, uint32(n)), segmentBytes)
		path := filepath.Join(dir, fmt.Sprintf("seg-%08d", n))
		if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, segmentBytes)); err != nil {
			return err
		}
	}
	b = le.AppendUint64(b, uint64(blocks))
	for i := range blocks {
		i = scatter(i, blocks)
		b = le.AppendUint32(idOf(i).Append(b), uint32(1+i/perSegment))
		b = le.AppendUint32(b, uint32(i%perSegment*recordBytes/pageBytes))
		b = le.AppendUint32(le.AppendUint32(b, recordBytes-pageBytes), 0)
	}
	b = le.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
	return os.WriteFile(filepath.Join(dir, "INDEX"), b, 0o600)
}
