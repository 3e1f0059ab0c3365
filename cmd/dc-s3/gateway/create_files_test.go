package gateway

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

func TestACreateFileServesOneUserAndDirectoryForAMoment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := rig{T: t}
		newDir := func() file {
			path := t.TempDir()
			r.must(os.Mkdir(path+"/.dc", 0o755))
			r.must(os.WriteFile(path+"/.dc/create", nil, 0o644))
			dir, err := openPath(path, unix.O_PATH)
			r.must(err)
			t.Cleanup(func() { dir.Close() })
			return dir
		}
		var files createFiles
		used := map[file]bool{}
		use := func(dir file, u s3state.User, outcome error, wantKept bool) {
			t.Helper()
			f, err := files.open(dir, u)
			r.must(err)
			if used[f.file] != wantKept {
				t.Errorf("the file was kept: %t", used[f.file])
			}
			used[f.file] = true
			files.release(f, outcome)
		}
		dir := newDir()
		for _, u := range []s3state.User{{}, {UID: 1}, {GID: 1}, {Groups: []int{1}}} {
			use(dir, u, nil, false)
			use(newDir(), u, nil, false)
			use(dir, u, unix.ESTALE, true)
			use(dir, u, nil, false)
		}
		time.Sleep(createFileLifetime)
		synctest.Wait()
		for f := range used {
			if f.Close() == nil {
				t.Error("a file has stayed open")
			}
		}
	})
}
