package shim

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
)

// Another task commits its copy at any moment of seed, which must either find the volume empty or finish the copy. Both
// set the volume's mode. The image is empty, so that seed makes no copy of its own.
func TestNoTaskStartsOnACommittedCopy(t *testing.T) {
	for range 200 {
		dir, staged := t.TempDir(), t.TempDir()
		volume, err := os.OpenRoot(dir)
		if err = errors.Join(err, os.WriteFile(staged+"/file", nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		s := &seeder{from: fstest.MapFS{}, volume: volume, uid: os.Geteuid(), gid: os.Getegid(), mode: 0o750}
		committed := make(chan error, 1)
		go func() { committed <- os.Rename(staged, filepath.Join(dir, completeCopy)) }()
		for missing := fs.ErrNotExist; missing != nil; _, missing = volume.Lstat("file") {
			if err := errors.Join(volume.Chmod(".", 0o700), s.seed()); err != nil {
				t.Fatal(err)
			}
			if top, err := volume.Stat("."); err != nil || top.Mode().Perm() != s.mode {
				t.Fatalf("the task starts although the copy is not finished: %v", err)
			}
			select {
			case err := <-committed:
				if err != nil {
					t.Fatal(err)
				}
			default:
			}
		}
		volume.Close()
	}
}
