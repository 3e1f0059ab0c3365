package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/pb"
	"github.com/dgraph-io/badger/v4/table"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc/fsync"
)

// undoFailedMerge repairs the closed Badger directory at path after a merge has written its record to the manifest but
// could not sync it. Badger then removes the new tables and keeps the old ones.
//
// The record is cut off only if it is the last and all tables that it replaces are intact. They hold every row of the
// new ones, so no loss can be hidden. Whatever else is wrong is left to verifyTables.
func undoFailedMerge(path string, log *slog.Logger) error {
	name := filepath.Join(path, badger.ManifestFilename)
	content, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	at, changes := lastManifestRecord(content)
	inputs, outputs := tablesOf(changes, pb.ManifestChange_DELETE), tablesOf(changes, pb.ManifestChange_CREATE)
	removed := func(id uint64) bool { // Badger truncates a table first
		fi, err := os.Stat(table.NewFilename(id, path))
		return errors.Is(err, fs.ErrNotExist) || err == nil && fi.Size() == 0
	}
	if len(inputs) == 0 || !slices.ContainsFunc(outputs, removed) || slices.ContainsFunc(inputs, removed) {
		return nil
	}
	var input bytes.Buffer
	for _, id := range inputs {
		if err := readInto(&input, table.NewFilename(id, path)); err != nil || !tableIntact(input.Bytes()) {
			return err
		}
	}
	log.Warn("undoing a compaction that did not finish", "path", path)
	if err := os.Truncate(name, int64(at)); err != nil {
		return err
	}
	return fsync.Path(name)
}

// tablesOf returns the ids of the tables that the changes create, or delete.
func tablesOf(changes []*pb.ManifestChange, op pb.ManifestChange_Operation) (ids []uint64) {
	for _, c := range changes {
		if c.Op == op {
			ids = append(ids, c.Id)
		}
	}
	return ids
}

// lastManifestRecord returns the offset and the changes of a manifest's last record. It returns no changes if any
// record is torn or damaged.
func lastManifestRecord(b []byte) (at int, changes []*pb.ManifestChange) {
	var last []byte
	for next := manifestHeaderBytes; next < len(b); next += 8 + len(last) {
		rest := b[next:] // length, CRC-32C, changes
		if len(rest) < 8 || int64(binary.BigEndian.Uint32(rest)) > int64(len(rest)-8) {
			return 0, nil
		}
		at, last = next, rest[8:][:binary.BigEndian.Uint32(rest)]
		if crc32.Checksum(last, castagnoli) != binary.BigEndian.Uint32(rest[4:]) {
			return 0, nil
		}
	}
	var set pb.ManifestChangeSet
	if proto.Unmarshal(last, &set) != nil {
		return 0, nil
	}
	return at, set.Changes
}
