package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// singleCopies counts the extents of dir/name that are on one node.
func singleCopies(t *testing.T, dir, name string) (n int) {
	t.Helper()
	where, err := os.ReadFile(dir + "/.dc/where/" + name)
	check(t, err)
	for line := range strings.Lines(string(where)) {
		if !strings.Contains(line, "inline") && !strings.Contains(line, ",") {
			n++
		}
	}
	return n
}

func slowFetches(ctx context.Context, request any, deliver func(context.Context) error) error {
	if _, ok := request.(*dcpb.BlockFetchRequest); ok {
		time.Sleep(200 * time.Millisecond)
	}
	return deliver(ctx)
}

// Each way takes scratch/d/f, which has one copy, to keep/d/f.
var waysOutOfScratch = map[string]func(t *testing.T, top string){
	"cp": func(t *testing.T, top string) {
		check(t, os.Mkdir(top+"/keep/d", 0o755))
		from := open(t, top+"/scratch/d/f", unix.O_RDONLY, 0)
		to := open(t, top+"/keep/d/f", unix.O_CREAT|unix.O_RDWR, 0o644)
		for n, err := 1, error(nil); n > 0; check(t, err) {
			n, err = unix.CopyFileRange(from, nil, to, nil, 1<<30, 0)
		}
	},
	"rename": func(t *testing.T, top string) {
		check(t, os.Mkdir(top+"/keep/d", 0o755))
		check(t, os.Rename(top+"/scratch/d/f", top+"/keep/d/f"))
	},
	"link": func(t *testing.T, top string) {
		check(t, os.Mkdir(top+"/keep/d", 0o755))
		check(t, os.Link(top+"/scratch/d/f", top+"/keep/d/f"))
	},
	"rename of its directory while it is open": func(t *testing.T, top string) {
		check(t, unix.Fsync(open(t, top+"/scratch/d/f", unix.O_RDWR, 0)))
		check(t, os.Rename(top+"/scratch/d", top+"/keep/d"))
	},
	"there and back while it is open": func(t *testing.T, top string) {
		check(t, os.Mkdir(top+"/keep/d", 0o755))
		write(t, top+"/keep/d/f", pattern(100_000))
		check(t, unix.Fsync(open(t, top+"/keep/d/f", unix.O_RDWR, 0)))
		check(t, os.Rename(top+"/keep/d/f", top+"/scratch/g"))
		end := time.Now().Add(time.Minute)
		for ; singleCopies(t, top+"/scratch", "g") == 0; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("the surplus copies stay")
			}
		}
		check(t, os.Rename(top+"/scratch/g", top+"/keep/d/f"))
	},
	"clone": func(t *testing.T, top string) { check(t, ctl(top+"/keep", "clone ../scratch/d d")) },
	"restore from a snapshot": func(t *testing.T, top string) {
		check(t, ctl(top+"/scratch", "snapshot s"))
		check(t, ctl(top+"/keep", "clone ../scratch/.dc/snapshots/s/d d"))
	},
	"restore from the trash without the setting": func(t *testing.T, top string) {
		check(t, ctl(top, "trash 1h"))
		check(t, os.Rename(top+"/scratch/d", top+"/keep/d"))
		check(t, ctl(top+"/keep/d", "replicas 1"))
		write(t, top+"/keep/d/f", pattern(100_000))
		check(t, os.Remove(top+"/keep/d/f"))
		check(t, os.Rename(top+"/keep", top+"/old"))
		check(t, os.Rename(top+"/.dc/trash/keep", top+"/keep"))
	},
	"a new setting": func(t *testing.T, top string) {
		check(t, renameWith(top+"/scratch", top+"/keep", unix.RENAME_EXCHANGE))
		check(t, ctl(top+"/keep", "replicas 2"))
	},
}

func TestFsyncWaitsForTheSecondCopy(t *testing.T) {
	t.Parallel()
	a := mount(t, datatest.New(t, 3, datatest.Care(-1), datatest.Through(slowFetches)), 1)
	for name, way := range waysOutOfScratch {
		for _, writeback := range []string{"off", "on"} {
			t.Run(name+", writeback "+writeback, func(t *testing.T) {
				top := a + "/" + name + writeback
				check(t, os.MkdirAll(top+"/scratch/d", 0o755))
				check(t, os.Mkdir(top+"/keep", 0o755))
				check(t, ctl(top, "writeback "+writeback))
				check(t, ctl(top+"/scratch", "replicas 1"))
				write(t, top+"/scratch/d/f", pattern(100_000))
				way(t, top)
				check(t, unix.Fsync(open(t, top+"/keep/d/f", unix.O_RDONLY, 0)))
				if n := singleCopies(t, top+"/keep/d", "f"); n > 0 {
					t.Errorf("after fsync, %d extents are on one node", n)
				}
				wantContent(t, top+"/keep/d/f", pattern(100_000))
			})
		}
	}
}

func TestAFileWithOneCopyReplacesNoneThatHasSeveral(t *testing.T) {
	t.Parallel()
	a := mount(t, datatest.New(t, 3, datatest.Care(-1), datatest.Through(slowFetches)), 1)
	for name, replace := range map[string]func(from, to string) error{
		"rename":   os.Rename,
		"exchange": func(from, to string) error { return renameWith(to, from, unix.RENAME_EXCHANGE) },
		"in steps": func(from, to string) error { return errors.Join(os.Rename(from, to+"~"), os.Rename(to+"~", to)) },
	} {
		for _, writeback := range []string{"off", "on"} {
			top := a + "/" + name + writeback
			check(t, os.MkdirAll(top+"/scratch", 0o755))
			check(t, errors.Join(ctl(top, "writeback "+writeback), ctl(top, "trash 1h")))
			check(t, ctl(top+"/scratch", "replicas 1"))
			write(t, top+"/f", "old")
			write(t, top+"/scratch/f", pattern(100_000))
			check(t, replace(top+"/scratch/f", top+"/f"))
			if n, links := singleCopies(t, top, "f"), stat(t, top+"/f").Nlink; n > 0 || links != 1 {
				t.Errorf("%s, writeback %s: %d extents on one node, %d names", name, writeback, n, links)
			}
		}
	}
}

func TestFsyncWaitsForCopiesThatWereDeletedUnseen(t *testing.T) { // not parallel: a fork's close would look
	c := datatest.New(t, 3, datatest.Care(-1), datatest.Through(slowFetches))
	a, b := mount(t, c, 1), mount(t, c, 2)
	check(t, os.Mkdir(a+"/d", 0o755))
	fd := open(t, a+"/d/f", unix.O_CREAT|unix.O_WRONLY, 0o644)
	syncAt(t, fd, pattern(100_000), 0)
	check(t, ctl(b+"/d", "replicas 1"))
	eventually(t, func() error {
		if singleCopies(t, b+"/d", "f") == 0 {
			return errors.New("the surplus copies stay")
		}
		return nil
	})
	check(t, ctl(b+"/d", "replicas inherit"))
	check(t, unix.Fsync(fd))
	if n := singleCopies(t, b+"/d", "f"); n > 0 {
		t.Errorf("after fsync, %d extents are on one node", n)
	}
}

// At this rate the other files would take longer than an fsync waits.
func TestFsyncDoesNotWaitForTheCopiesOfOtherFiles(t *testing.T) {
	t.Parallel()
	a := mount(t, datatest.New(t, 3, datatest.Care(16*dc.KiB)), 1)
	check(t, os.MkdirAll(a+"/scratch/d", 0o755))
	check(t, ctl(a+"/scratch", "replicas 1"))
	const files = 150
	for i := range files {
		write(t, fmt.Sprintf("%s/scratch/d/%03d", a, i), pattern(16*dc.KiB))
	}
	check(t, os.Rename(a+"/scratch/d", a+"/d"))
	last := fmt.Sprint(files - 1)
	check(t, unix.Fsync(open(t, a+"/d/"+last, unix.O_RDONLY, 0)))
	if n := singleCopies(t, a+"/d", last); n > 0 {
		t.Errorf("after fsync, %d extents are on one node", n)
	}
}

func TestAWaitForCopiesCanBeEnded(t *testing.T) { // not parallel: it forks
	var stuck atomic.Bool
	asked := make(chan struct{}, 1)
	c := datatest.New(t, 3, datatest.Care(-1), datatest.Through(
		func(ctx context.Context, request any, deliver func(context.Context) error) error {
			switch request.(type) {
			case *dcpb.BlockFetchRequest:
				if stuck.Load() {
					return dc.Errorf(dc.Busy, "", "", "not yet")
				}
			case *dcpb.DataLocateRequest:
				select {
				case asked <- struct{}{}:
				default:
				}
			}
			return deliver(ctx)
		}))
	a, files := mountRoom(t, c.Client(1), 1)
	check(t, os.Mkdir(a+"/scratch", 0o755))
	check(t, ctl(a+"/scratch", "replicas 1"))
	write(t, a+"/scratch/f", pattern(100_000))
	stuck.Store(true)
	check(t, os.Rename(a+"/scratch/f", a+"/f"))
	wantCause := func(cause string) {
		t.Helper()
		text, err := os.ReadFile(a + "/../.dc/errors")
		if check(t, err); strings.Contains(string(text), "none has got") || !strings.Contains(string(text), cause) {
			t.Errorf("the errors are %q, want %q and no timeout", text, cause)
		}
	}
	cmd := exec.CommandContext(t.Context(), "sync", a+"/f")
	check(t, cmd.Start())
	select {
	case <-asked:
	case <-time.After(time.Minute):
		t.Fatal("sync does not wait for a copy")
	}
	check(t, cmd.Process.Kill())
	_ = cmd.Wait() // it was killed
	wantCause("")
	files.PrepareUnmount()
	wantErr(t, unix.Fsync(open(t, a+"/f", unix.O_RDONLY, 0)), unix.EIO)
	wantCause("the daemon stops")
}
