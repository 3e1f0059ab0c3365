package staging

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
)

// A restore builds the node in stagingDir and then moves its entries up. restoreMark exists from before the first
// step until after the last, and nothing but another restore accepts a directory that has it. Before the entries move,
// it gets their names, so that a later restore removes exactly what this one has made.
const (
	restoreMark = "RESTORING"
	stagingDir  = "restoring.tmp"
)

// RefuseUnfinished fails if a restore into dir is running or was interrupted.
func RefuseUnfinished(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, restoreMark)); err != nil {
		return nil
	}
	return dc.Errorf(dc.Invalid, "open directory", dir,
		"a restore into this directory has not finished: run `dcd restore` again, or delete the directory")
}

// Check fails unless dir is new, empty, or left by a restore that did not finish.
func Check(dir, mount string) error {
	_, err := leftByRestore(dir, mount)
	return err
}

// leftByRestore returns the entries of dir that an unfinished restore has made, except its mark. It fails if there are
// others that belong to somebody.
func leftByRestore(dir, mount string) (left []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, dc.Wrap(err, "restore into", dir)
	}
	var made []string
	if names, err := os.ReadFile(filepath.Join(dir, restoreMark)); err == nil {
		made = append(strings.Fields(string(names)), stagingDir)
	}
	for _, e := range entries {
		switch name := e.Name(); {
		case slices.Contains(made, name):
			left = append(left, name)
		case name == restoreMark, name == "lock", name == "lost+found", samePath(filepath.Join(dir, name), mount):
		default:
			return nil, dc.Errorf(dc.NotEmpty, "restore into", dir,
				"the directory is not empty (it has %q), and a restore overwrites nothing: choose an empty or new one",
				name)
		}
	}
	return left, nil
}

func samePath(a, b string) bool {
	a, _ = filepath.Abs(a)
	absB, _ := filepath.Abs(b)
	return b != "" && a == absB
}

// clearRestore removes what an unfinished restore has made in dir, except its mark.
func clearRestore(dir, mount string) error {
	left, err := leftByRestore(dir, mount)
	for _, name := range left {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
	}
	if err != nil {
		return err
	}
	return fsync.Path(dir)
}

// Begin marks dir, and returns an empty directory in it for the new content.
func Begin(dir, mount string) (stage string, _ error) {
	if err := clearRestore(dir, mount); err != nil {
		return "", err
	}
	if err := errors.Join(os.WriteFile(filepath.Join(dir, restoreMark), nil, 0o600),
		fsync.Path(dir)); err != nil {
		return "", err
	}
	stage = filepath.Join(dir, stagingDir)
	return stage, os.Mkdir(stage, 0o700)
}

// Abandon removes all that an unfinished restore has made in dir.
func Abandon(dir, mount string) error {
	if err := clearRestore(dir, mount); err != nil {
		return err
	}
	return os.Remove(filepath.Join(dir, restoreMark))
}

// Commit makes the content of stagingDir that of dir.
func Commit(dir string) error {
	stage, mark := filepath.Join(dir, stagingDir), filepath.Join(dir, restoreMark)
	entries, err := os.ReadDir(stage)
	if err != nil {
		return err
	}
	var names []string
	for _, e := range entries {
		if _, err := os.Lstat(filepath.Join(dir, e.Name())); err == nil {
			return dc.Errorf(dc.Exists, "restore into", dir, "%q has appeared in the directory meanwhile", e.Name())
		}
		names = append(names, e.Name())
	}
	next := filepath.Join(stage, restoreMark)
	if err := fsync.WriteFile(next, []byte(strings.Join(names, "\n"))); err != nil {
		return err
	}
	if err := errors.Join(os.Rename(next, mark), fsync.Path(dir)); err != nil {
		return err
	}
	for _, name := range names {
		if err := os.Rename(filepath.Join(stage, name), filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	if err := errors.Join(os.Remove(stage), fsync.Path(dir)); err != nil {
		return err
	}
	return errors.Join(os.Remove(mark), fsync.Path(dir))
}
