package datafs_test

import (
	"bufio"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
)

func TestWatchGivesAnyNameAsJSONAndEndsWithItsDirectory(t *testing.T) {
	a, b := two(t)
	check(t, os.Mkdir(a+"/d", 0o755))
	f, err := os.Open(b + "/d/.dc/watch")
	check(t, err)
	defer f.Close()
	check(t, os.Symlink("x", a+"/d/<ä\n\""))
	check(t, os.Rename(a+"/d/<ä\n\"", a+"/d/\xff"))
	check(t, os.RemoveAll(a+"/d"))
	var got string
	for lines := bufio.NewScanner(f); lines.Scan(); {
		line, _, _ := strings.Cut(lines.Text(), `,"time":"2`)
		got += line + "\n"
	}
	const want = `{"op":"create","path":"<ä\n\"","type":"symlink"
{"op":"rename","path64":"/w==","from":"<ä\n\"","type":"symlink"
{"op":"remove","path64":"/w==","type":"symlink"
{"op":"remove","path":".","type":"dir"
`
	if got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestWatchesOfAUserAreLimited(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	dir, err := os.Open(mount(t, datatest.New(t, 1), 1))
	check(t, err)
	defer dir.Close()
	opened := 0
	wantErr(t, asUser(1001, nil, func() error {
		for ; opened <= file.MaxUserWatches; opened++ {
			fd, err := unix.Openat(int(dir.Fd()), ".dc/watch", unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
			if err != nil {
				return err
			}
			defer unix.Close(fd)
			if _, err := unix.Read(fd, make([]byte, 1)); err != unix.EAGAIN {
				return err
			}
		}
		return nil
	}), unix.EBUSY)
	if opened != file.MaxUserWatches {
		t.Errorf("%d were opened, want %d", opened, file.MaxUserWatches)
	}
}
