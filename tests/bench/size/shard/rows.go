package main

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

const (
	firstIno    = 1 << 32 // above those of the files that the measurement creates
	inlineBytes = 4 * dc.KiB
	blockBytes  = 1 * dc.MiB
)

func fileName(i int) []byte { return fmt.Appendf(nil, "file-%09d", i) }

// fileRows yields the rows of a data group with one directory, much faster than commands would make them. Of each
// hundred files, inlinePercent lie in their inodes and the others have one block. The keys are those of
// storage/machine/data/keys.go; the measurement's lookups fail if those of names or inodes change.
func fileRows(files, inlinePercent int) storage.RowSource {
	return func(put func(key []byte, meta byte, value []byte) error) error {
		be, random, content := binary.BigEndian, rand.NewChaCha8([32]byte{}), make([]byte, inlineBytes)
		key, block := make([]byte, 0, 64), make([]byte, file.BlockIDBytes)
		for _, kind := range []byte("BCDI") {
			for i := range files {
				ino, inline := uint64(firstIno+i), i%100 < inlinePercent
				be.PutUint64(block[len(block)-8:], ino)
				key = append(key[:0], 0, 0, kind)
				var row interface{ MarshalVT() ([]byte, error) }
				switch {
				case kind == 'D':
					key = append(be.AppendUint64(key, uint64(file.Root)), fileName(i)...)
					row = &command.DataDentry{Ino: ino, Type: file.Regular}
				case kind == 'I':
					at := 18e17 + int64(random.Uint64()>>16)
					in := &command.DataInode{
						Ino: ino, Mode: file.Regular | 0o644, Nlink: 1, Parent: uint64(file.Root), Name: fileName(i),
						Size: blockBytes, Allocated: blockBytes, Extents: 1, Atime: at, Mtime: at, Ctime: at, Btime: at,
					}
					if inline {
						must(random.Read(content))
						in.Size, in.Allocated, in.Extents, in.Inline = inlineBytes, inlineBytes, 0, content
					}
					key, row = be.AppendUint64(key, ino), in
				case inline:
					continue
				case kind == 'B':
					key = append(key, block...)
					row = &command.DataBlock{Refs: 1, Size: blockBytes, Nodes: []uint64{1, 2, 3}}
				case kind == 'C':
					key = be.AppendUint64(be.AppendUint64(key, ino), 0)
					row = &command.DataExtent{Len: blockBytes, Block: block}
				}
				if err := put(key, 0, must(row.MarshalVT())); err != nil {
					return err
				}
			}
		}
		return nil
	}
}
