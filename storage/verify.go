package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/fb"
	"github.com/dgraph-io/badger/v4/options"
	"github.com/dgraph-io/badger/v4/y"

	"missingos/srv/dc"
)

// This file checks Badger's files without opening Badger. Badger's own checks panic or exit on some damage, in
// goroutines of their own, and take a damaged log or manifest for one that a crash has cut short.

// corrupt is the fault of a file whose content is damaged.
func corrupt(path, format string, args ...any) *Fault {
	return &Fault{dc.Errorf(dc.Corrupt, "", path, format, args...)}
}

// isCorrupt tells whether err is a fault that was caused by damaged content.
func isCorrupt(err error) bool {
	f, ok := errors.AsType[*Fault](err)
	return ok && errors.Is(f.Err, dc.Corrupt)
}

// verifyTables checks the manifest of the Badger directory at path and every byte of its tables. Badger may be running.
// After each table it calls pace with the table's size, and stops if that fails.
func verifyTables(path string, pace func(bytes int) error) error {
	return checkTables(path, 0, wholeTableCheck(), func(_ uint64, bytes int) error { return pace(bytes) })
}

// A tableCheck reads the table in a file, or a part of it.
type tableCheck func(name string) (readBytes int, intact bool, err error)

// wholeTableCheck returns a check of every byte, which reuses its buffer.
func wholeTableCheck() tableCheck {
	var content bytes.Buffer
	return func(name string) (int, bool, error) {
		err := readInto(&content, name)
		return content.Len(), err == nil && tableIntact(content.Bytes()), err
	}
}

// checkTableEnd checks what Badger reads when it opens a table: the index and the last block.
func checkTableEnd(name string) (readBytes int, intact bool, err error) {
	f, err := os.Open(name)
	if err != nil {
		return 0, false, err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return 0, false, err
	}
	return tableEndIntact(f, size)
}

// tableEndIntact reads a table backwards; see tableIntact for its layout.
func tableEndIntact(r io.ReaderAt, size int64) (readBytes int, intact bool, err error) {
	end := size
	cut := func(n uint32) []byte { // nil if the bytes are not there
		if err != nil || int64(n) > end {
			return nil
		}
		b := make([]byte, n)
		end -= int64(n)
		_, err = r.ReadAt(b, end)
		return b
	}
	cutField := func() []byte {
		if length := cut(4); length != nil {
			return cut(binary.BigEndian.Uint32(length))
		}
		return nil
	}
	sum := cutField()
	if index := cutField(); len(index) > 0 && sumMatches(index, sum) {
		table := fb.GetRootAsTableIndex(index, 0)
		var last fb.BlockOffset
		if table.Offsets(&last, table.OffsetsLength()-1) && int64(last.Offset())+int64(last.Len()) == end {
			rows, sum := cutSized(cut(last.Len()))
			intact = len(rows) > 0 && sumMatches(rows, sum)
		}
	}
	return int(size - end), intact, err
}

// checkTables checks the manifest, and the tables with an id above after in the order of their ids. It calls done after
// each, and stops if that fails.
func checkTables(path string, after uint64, check tableCheck, done func(id uint64, readBytes int) error) error {
	tables, err := listTables(path)
	if err != nil {
		return err
	}
	for _, id := range slices.Sorted(maps.Keys(tables)) {
		table, listed := tables[id]
		if !listed || id <= after {
			continue
		}
		if table.Compression != options.None {
			continue // written by a tool, not by a shard; its blocks are still verified when they are read
		}
		name := filepath.Join(path, fmt.Sprintf("%06d.sst", id))
		readBytes, intact, err := check(name)
		if errors.Is(err, fs.ErrNotExist) || err == nil && !intact {
			// A compaction takes a table out of the manifest before it truncates and removes the file.
			tables, err = listTables(path)
			if _, listed := tables[id]; listed {
				return corrupt(name, "the table is missing or does not match its checksums")
			}
		}
		if err == nil {
			err = done(id, readBytes)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func readInto(b *bytes.Buffer, name string) error {
	b.Reset()
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if fi, err := f.Stat(); err == nil {
		b.Grow(int(fi.Size()) + bytes.MinRead)
	}
	_, err = b.ReadFrom(f)
	return err
}

// listTables reads the manifest. There is none if nothing was ever written.
func listTables(path string) (map[uint64]badger.TableManifest, error) {
	tables, err := readManifest(path)
	if isCorrupt(err) {
		return readManifest(path) // a running Badger may have been appending to it
	}
	return tables, err
}

const manifestHeaderBytes = 8

func readManifest(path string) (map[uint64]badger.TableManifest, error) {
	name := filepath.Join(path, badger.ManifestFilename)
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	m, end, err := badger.ReplayManifestFile(f, 0, badger.DefaultOptions(path).WithLogger(nil))
	if _, system := errors.AsType[*fs.PathError](err); system {
		return nil, err
	}
	if err != nil {
		return nil, corrupt(name, "%v", err)
	}
	content, err := os.ReadFile(name)
	// The first record is renamed into place with the file, so it is never torn.
	if err == nil && end < int64(len(content)) && (end == manifestHeaderBytes || lengthDamaged(content[end:])) {
		return nil, corrupt(name, "the length of the record at byte %d is damaged", end)
	}
	return m.Tables, err
}

// lengthDamaged tells whether b begins with a whole manifest record (length, CRC-32C, changes) of another length than
// it states. Badger would drop it, and all that follows, as a torn write.
func lengthDamaged(b []byte) bool {
	sum := uint32(0)
	for i := 8; i < len(b); i++ {
		if sum = crc32.Update(sum, castagnoli, b[i:i+1]); sum == binary.BigEndian.Uint32(b[4:]) {
			return int(binary.BigEndian.Uint32(b)) != i+1-8
		}
	}
	return false
}

// tableIntact checks a table. It consists of blocks, each followed by a checksum, then the index with the bloom filter,
// the length of the index, and its checksum. A checksum is followed by its own length.
func tableIntact(b []byte) bool {
	b, sum := cutSized(b)
	blocks, index := cutSized(b)
	if len(index) == 0 || !sumMatches(index, sum) {
		return false
	}
	table := fb.GetRootAsTableIndex(index, 0)
	var block fb.BlockOffset
	for i := range table.OffsetsLength() {
		if !table.Offsets(&block, i) || int(block.Len()) > len(blocks) {
			return false
		}
		if rows, sum := cutSized(blocks[:block.Len()]); len(rows) == 0 || !sumMatches(rows, sum) {
			return false
		}
		blocks = blocks[block.Len():]
	}
	return len(blocks) == 0
}

// cutSized takes a field, which is followed by its length, from the end of b. Both results are nil if it does not fit.
func cutSized(b []byte) (rest, field []byte) {
	end := len(b) - 4
	if end < 0 || int64(binary.BigEndian.Uint32(b[end:])) > int64(end) {
		return nil, nil
	}
	start := end - int(binary.BigEndian.Uint32(b[end:]))
	return b[:start], b[start:end]
}

// sumMatches compares data with a checksum of Badger: a protobuf message whose field 2 is the CRC-32C.
func sumMatches(data, message []byte) bool {
	sum := crc32.Checksum(data, castagnoli)
	if sum == 0 {
		return len(message) == 0
	}
	return bytes.Equal(message, binary.AppendUvarint([]byte{2 << 3}, uint64(sum)))
}

// verifyHeaders checks the constants with which Badger's files say that they are not encrypted. Badger would refuse
// the files too, but leave goroutines behind.
func verifyHeaders(path string) error {
	for _, h := range []struct {
		pattern string
		at      int64
		want    []byte
	}{
		{"*.mem", 0, make([]byte, 8)},
		{"*.vlog", 0, make([]byte, 8)},
		{badger.KeyRegistryFileName, 16, []byte("Hello Badger")},
	} {
		names, _ := filepath.Glob(filepath.Join(path, h.pattern))
		for _, name := range names {
			f, err := os.Open(name)
			if err != nil {
				return err
			}
			got := make([]byte, len(h.want))
			_, err = f.ReadAt(got, h.at) // a short file is left to Badger
			_ = f.Close()
			if err == nil && !bytes.Equal(got, h.want) {
				return corrupt(name, "the header is damaged")
			}
		}
	}
	return nil
}

// verifyLogs checks the write-ahead logs of the memtables of a closed Badger directory.
//
// Badger cuts each log at its first bad record. In the newest log that is safe: the state ends earlier, and either the
// Raft log is replayed from there or the checkpoint is found missing. In an older log it leaves a hole under the rows
// of the newer ones. After a power cut such holes are expected, but only after the checkpoint.
func verifyLogs(path string, checkpoint dc.Index, rebooted bool) error {
	names, err := filepath.Glob(filepath.Join(path, "*.mem")) // oldest first
	if err != nil || len(names) < 2 {
		return err
	}
	mark := y.KeyWithTs([]byte(appliedKey), uint64(checkpoint))
	broken := ""
	for _, name := range names {
		content, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		trusted := false
		whole := scanLog(content, func(key []byte) { trusted = trusted || !rebooted || bytes.Equal(key, mark) })
		if broken != "" && trusted {
			return corrupt(broken, "a record does not match its checksum")
		}
		if !whole {
			broken = name
		}
	}
	return nil
}

// logHeaderBytes is the size of what precedes the records of a memtable's log.
const logHeaderBytes = 20

// scanLog yields the keys of a memtable's log up to the first bad record, and tells whether only zeros follow. A record
// is two bytes of flags, three varints (key length, value length, expiry), the key, the value and a CRC-32C.
func scanLog(b []byte, yield func(key []byte)) (whole bool) {
	for b = b[min(len(b), logHeaderBytes):]; len(b) > 2; {
		d := decoder{b: b[2:]}
		keyLen, valueLen, _ := d.uvarint(), d.uvarint(), d.uvarint()
		left := uint64(len(d.b))
		if d.bad || keyLen == 0 || keyLen > left || valueLen > left || keyLen+valueLen+4 > left {
			break
		}
		end := len(b) - len(d.b) + int(keyLen+valueLen)
		if crc32.Checksum(b[:end], castagnoli) != binary.BigEndian.Uint32(b[end:]) {
			break
		}
		yield(d.b[:keyLen])
		b = b[end+4:]
	}
	return bytes.Count(b, []byte{0}) == len(b)
}
