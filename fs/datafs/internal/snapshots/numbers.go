package snapshots

import (
	"crypto/sha256"
	"encoding/binary"

	"missingos/srv/dc/file"
)

// hashed makes a number that is the same on all nodes, and that no live file has.
func hashed(name string, numbers ...uint64) uint64 {
	text := []byte(name)
	for _, n := range numbers {
		text = binary.BigEndian.AppendUint64(text, n)
	}
	sum := sha256.Sum256(text)
	return binary.BigEndian.Uint64(sum[:])>>1 | snapshotBit
}

// A snapshotLabel stands for the directory and the name of a snapshot, which a later one can have again.
type snapshotLabel uint64

func labelOf(s file.Snapshot) snapshotLabel { return snapshotLabel(hashed(s.Name, uint64(s.Root))) }

// number gives the st_ino of a file in a snapshot. Backup programs take a file with another number for changed, and cp
// and diff take two with one number for the same. So a file has one number in all snapshots until it changes, and never
// that of the live file. A directory changes with all that is below it, so its number goes by the label.
func (l snapshotLabel) number(a file.Attr) file.Ino {
	if a.IsDir() {
		return file.Ino(hashed("directory", uint64(l), uint64(a.Ino)))
	}
	return file.Ino(hashed("file", uint64(a.Ino), uint64(a.Size), uint64(a.Mtime), uint64(a.Ctime)))
}

// Number gives the st_ino of a file in the snapshot s.
func Number(s file.Snapshot, a file.Attr) file.Ino { return labelOf(s).number(a) }

// Has tells whether a node id is one of a snapshot.
func Has(id uint64) bool { return id&snapshotBit != 0 }
