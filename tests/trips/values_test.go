package trips

import (
	"errors"
	"fmt"
	"io"
	"os"
	"testing"
	"time"

	"missingos/srv/dc"
)

func TestValues(t *testing.T) {
	t.Parallel()
	w := start(t)
	check(t, shell(root, w.there, `mkdir -m 777 $DC/kv/t $DC/lock/d`))
	for _, dir := range []string{"/kv/t", "/lock/d"} {
		t.Run("first use"+dir, func(t *testing.T) { w.firstUse(t, dir) })
		t.Run("opened before a change"+dir, func(t *testing.T) { w.openedBeforeAChange(t, dir) })
	}
}

// firstUse counts the trips for files that this node has never seen, so that no lease is left from an earlier run.
func (w *world) firstUse(t *testing.T, dir string) {
	files := 0
	for _, c := range []struct {
		name   string
		do     action
		exists bool
		trips  int
	}{
		{"ReadFile", readFile, true, 1},
		{"WriteFile", writeFile, true, 3}, // the last follows the close
		{"flock", flock, true, 3},
		{"create", writeFile, false, 4},
	} {
		got := w.await(t, func() (err error) {
			files++
			path := fmt.Sprint(dir, "/", files)
			if c.exists { // the read waits for the end of the replacement
				err = errors.Join(writeFile(user, w.there+path), readFile(user, w.there+path))
				time.Sleep(dc.ShortLease)
			}
			return errors.Join(err, c.do(user, w.here+path))
		}, func(got cost) bool { return len(got.trips) > 0 && len(got.trips) <= c.trips })
		t.Logf("%s: %v", c.name, got.trips)
	}
}

func (w *world) openedBeforeAChange(t *testing.T, dir string) {
	path := dir + "/log"
	check(t, as(user, func() error { // on one thread
		created, err := os.OpenFile(w.here+path, os.O_RDONLY|os.O_CREATE, 0o644)
		check(t, errors.Join(err, os.WriteFile(w.there+path, []byte("x"), 0)))
		if info, err := created.Stat(); err != nil || info.Size() != 1 {
			t.Errorf("the creator's first fstat after a write: %v, %v", info, err)
		}
		return created.Close()
	}))
	for _, mount := range []string{w.here, w.there} {
		check(t, os.WriteFile(mount+path, nil, 0o644))
		writer, err := os.OpenFile(mount+path, os.O_WRONLY|os.O_APPEND, 0)
		check(t, err)
		defer writer.Close()
		for size := 1; size <= 4; size++ {
			time.Sleep(25 * dc.ShortLease) // a writer that has waited stops the grants for a while
			reader, err := os.Open(w.here + path)
			check(t, err)
			_, writeErr := writer.WriteString("x")
			info, statErr := reader.Stat()
			value, readErr := io.ReadAll(reader)
			check(t, errors.Join(writeErr, statErr, readErr, reader.Close()))
			if info.Size() != int64(size) || len(value) != size {
				t.Errorf("after %d appends on %s: size %d, value %q", size, mount, info.Size(), value)
			}
		}
	}
}
