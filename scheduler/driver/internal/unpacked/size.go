package unpacked

import (
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// sizeFile spares the next daemon a walk of the image. Release 0.15 neither writes nor reads it.
const sizeFile = "size"

// A size is what deleting something frees.
type size struct{ Bytes, Files int64 }

// sizeOf reads the size of an image, or else counts and records it. It gives up when stop is closed.
func sizeOf(dir string, stop <-chan struct{}) (s size) {
	record := filepath.Join(dir, sizeFile)
	if text, err := os.ReadFile(record); err == nil && json.Unmarshal(text, &s) == nil {
		return s
	}
	s = size{}
	linked := map[uint64]bool{}
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error { // what cannot be read counts as nothing
		var st unix.Stat_t
		if isClosed(stop) {
			return fs.SkipAll
		} else if unix.Lstat(path, &st) != nil || linked[st.Ino] {
			return nil
		}
		if st.Nlink > 1 && st.Mode&unix.S_IFMT != unix.S_IFDIR {
			linked[st.Ino] = true
		}
		s.Bytes, s.Files = s.Bytes+st.Blocks*512, s.Files+1
		return nil
	})
	if info, err := os.Stat(dir); err == nil && !isClosed(stop) {
		text, _ := json.Marshal(s)
		_ = os.WriteFile(record, text, 0o600)            // or the next daemon counts again
		_ = os.Chtimes(dir, time.Time{}, info.ModTime()) // it says when the image was last used
	}
	return s
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
