package node

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	ballastDir = "ballast"
	// The ballast is a third of the reserve, up to maxBallastBytes.
	ballastShare    = 3
	maxBallastBytes = 64 * dc.MiB
	ballastPieces   = 64
	statBlockBytes  = 512
)

// A ballast is files that hold space and inodes, and nothing else. The reserve binds only this daemon, so another
// program can take all of it; deleting pieces of the ballast then lets the node start, elect and delete. They go one at
// a time, since that program may take what is released too. It is not safe for concurrent use.
type ballast struct {
	dir     string
	pieces  []uint64 // the bytes that the files 0, 1, ... take
	checked int      // so many are known to have their size: a copy of the directory may have made them sparse
}

func openBallast(nodeDir string) *ballast {
	b := &ballast{dir: filepath.Join(nodeDir, ballastDir)}
	for i := range ballastPieces {
		var st unix.Stat_t
		if unix.Stat(b.path(i), &st) != nil {
			break
		}
		b.pieces = append(b.pieces, uint64(st.Blocks)*statBlockBytes)
	}
	return b
}

func (b *ballast) path(piece int) string { return filepath.Join(b.dir, strconv.Itoa(piece)) }

func (b *ballast) size() (sum amount) {
	for _, bytes := range b.pieces {
		sum = sum.plus(amount{bytes, 1})
	}
	return sum
}

// add makes the next piece, or gives it its size. It returns false if the ballast is complete.
func (b *ballast) add(sizeBytes uint64) (bool, error) {
	if b.checked == ballastPieces {
		return false, nil
	}
	if err := os.MkdirAll(b.dir, 0o700); err != nil {
		return false, err
	}
	f, err := os.OpenFile(b.path(b.checked), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return false, err
	}
	defer f.Close()
	if b.checked == len(b.pieces) {
		b.pieces = append(b.pieces, 0)
	}
	if err := f.Truncate(int64(sizeBytes)); err != nil {
		return false, err
	}
	if sizeBytes > 0 {
		err = unix.Fallocate(int(f.Fd()), 0, 0, int64(sizeBytes))
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		sizeBytes = 0 // it still holds an inode
	} else if err != nil {
		return false, err
	}
	b.pieces[b.checked] = sizeBytes
	b.checked++
	return true, nil
}

// release deletes the last piece. It returns false if there is none, or it cannot be deleted.
func (b *ballast) release() bool {
	last := len(b.pieces) - 1
	if last < 0 {
		return false
	}
	if err := os.Remove(b.path(last)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false
	}
	b.pieces, b.checked = b.pieces[:last], min(b.checked, last)
	return true
}
