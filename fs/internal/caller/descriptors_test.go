package caller

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func tempFile(t *testing.T) (f *os.File, st unix.Stat_t) {
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	must(t, err)
	t.Cleanup(func() { f.Close() })
	must(t, unix.Fstat(int(f.Fd()), &st))
	return f, st
}

func TestThePathOfAnOpenFileIsFoundAlsoAfterItsRemoval(t *testing.T) {
	f, st := tempFile(t)
	must(t, os.Remove(f.Name()))
	self := uint32(os.Getpid())
	got, open := OpenPath(self, st.Ino, func(path string) bool { return strings.HasSuffix(path, "/file") })
	check(t, "path", got, f.Name())
	check(t, "open", open, Yes)
	_, open = OpenPath(self, st.Ino, func(path string) bool { return strings.HasSuffix(path, "/other") })
	check(t, "open under another name", open, No)
}

func TestAWatchIsFound(t *testing.T) {
	fakeProc(t, map[string]string{
		"1/fd/3":     "",
		"1/fdinfo/3": "inotify wd:1 ino:1 sdev:1\n", // of no instance of inotify
		"1/fdinfo/4": "pos:\t0\nino:\t9\ninotify wd:2 ino:1f sdev:1\ninotify wd:1 ino:2 sdev:1\n",
	})
	must(t, os.Symlink("anon_inode:inotify", path(1, "fd/4")))
	if got, known := WatchedInodes(); !known || !slices.Equal(got, []uint64{31, 2}) {
		t.Errorf("got %v, %v, want the inodes 31 and 2", got, known)
	}
}

func FuzzParseWatches(f *testing.F) {
	f.Add("inotify wd:1 ino:xyz", uint32(10), uint64(1<<63))
	f.Fuzz(func(t *testing.T, before string, watch uint32, inode uint64) {
		got := parseWatches(fmt.Sprintf("%s\ninotify wd:%x ino:%x sdev:1 mask:2\n", before, watch, inode))
		if len(got) == 0 || got[len(got)-1] != inode {
			t.Errorf("got %v, want %d last", got, inode)
		}
	})
}

func FuzzParseDescriptor(f *testing.F) {
	f.Add(int64(7), uint32(unix.O_APPEND), uint64(1<<62), "lock:\t1: FLOCK\nino:\t2\n")
	f.Fuzz(func(t *testing.T, position int64, flags uint32, inode uint64, rest string) {
		parseDescriptor([]byte(rest))
		info := fmt.Appendf(nil, "pos:\t%d\nflags:\t0%o\nmnt_id:\t5\nino:\t%d\n%s", position, flags, inode, rest)
		if got := parseDescriptor(info); got != (Descriptor{inode, flags, position}) {
			t.Errorf("%q gives %+v", info, got)
		}
	})
}

// FuzzReadDescriptor checks that the bounded read of fdinfo never cuts one of the values that it reports.
func FuzzReadDescriptor(f *testing.F) {
	f.Add(int64(-1<<63), uint32(1<<32-1), int32(1<<31-1), uint64(1<<64-1), strings.Repeat("lock:\t1\nino:\t2\n", 20))
	path := filepath.Join(f.TempDir(), "fdinfo")
	f.Fuzz(func(t *testing.T, position int64, flags uint32, mount int32, inode uint64, rest string) {
		info := fmt.Appendf(nil, "pos:\t%d\nflags:\t0%o\nmnt_id:\t%d\nino:\t%d\n%s",
			position, flags, mount, inode, rest)
		if err := os.WriteFile(path, info, 0o600); err != nil {
			t.Fatal(err)
		}
		if got, ok := readDescriptor(unix.AT_FDCWD, path); !ok || got != (Descriptor{inode, flags, position}) {
			t.Errorf("%q gives %+v, %v", info, got, ok)
		}
	})
}
