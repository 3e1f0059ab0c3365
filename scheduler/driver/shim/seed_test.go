package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/fstest"

	"golang.org/x/sync/errgroup"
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

// Each task can disturb the others, so the number of tasks must not decide whether one gives up.
func TestManyTasksFillOneVolume(t *testing.T) {
	const tasks, rounds = 64, 10
	image := t.TempDir()
	var want []string
	for i := range 4 {
		want = append(want, fmt.Sprint("dir", i))
		dir := filepath.Join(image, want[i])
		if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(dir+"/file", nil, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	for range rounds {
		dir := t.TempDir()
		volume, err := os.OpenRoot(dir)
		if err != nil {
			t.Fatal(err)
		}
		s := &seeder{from: os.DirFS(image), volume: volume, uid: os.Geteuid(), gid: os.Getegid(), mode: 0o750}
		var all errgroup.Group
		for range tasks {
			all.Go(func() error {
				err := s.fill()
				for _, name := range want {
					_, missing := volume.Lstat(name + "/file")
					err = errors.Join(err, missing)
				}
				return err
			})
		}
		if err := errors.Join(all.Wait(), volume.Close()); err != nil {
			t.Fatal(err)
		}
		if got, err := fs.Glob(os.DirFS(dir), "*"); err != nil || !slices.Equal(got, want) {
			t.Fatalf("the volume has %q (%v), want %q", got, err, want)
		}
	}
}
