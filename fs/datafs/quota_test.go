package datafs_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const quotaBytes = 256 << 10

type quotaStat struct{ Files, Bytes int }

func usageOf(t *testing.T, dir string) (u quotaStat) {
	t.Helper()
	text, err := os.ReadFile(dir + "/.dc/stat.json")
	check(t, err)
	check(t, json.Unmarshal(text, &u))
	u.Files-- // the directory itself
	return u
}

func wantUsage(t *testing.T, dir string, files, bytes int) {
	t.Helper()
	if got, want := usageOf(t, dir), (quotaStat{files, bytes}); got != want {
		t.Errorf("the usage is %+v, want %+v", got, want)
	}
}

// fillQuota writes to a new file until write(2) returns EDQUOT, and wants all that it has accepted to be kept.
func fillQuota(path string, flags int) error {
	fd, err := unix.Open(path, unix.O_CREAT|unix.O_WRONLY|unix.O_CLOEXEC|flags, 0o644)
	if err != nil {
		return err
	}
	total, piece := 0, make([]byte, 10_000)
	for n := 0; err == nil && total < 4*quotaBytes; total += max(n, 0) {
		n, err = unix.Write(fd, piece)
	}
	if closed := unix.Close(fd); closed != nil || err != unix.EDQUOT {
		return fmt.Errorf("after %d bytes write returns %v, and close %v", total, err, closed)
	}
	if kept, err := os.ReadFile(path); err != nil || len(kept) != total {
		return fmt.Errorf("%d of %d bytes are kept: %v", len(kept), total, err)
	}
	return nil
}

// Each case gets a directory on two nodes, in which q has a quota of quotaBytes and 8 files.
func TestQuota(t *testing.T) {
	a, b := two(t, datatest.Groups(3))
	for name, test := range map[string]func(t *testing.T, a, b string){
		"exact on one node": quotaIsExactOnOneNode, "two nodes": quotaBoundsTwoNodes, "full": fullQuotaAllowsNoGrowth,
		"files": quotaLimitsFiles, "boundary": quotaChecksWhatEnters, "nested": nestedQuotasAllHold,
		"trash and clones": quotaWithTrashAndClones, "open file": quotaReachesAnOpenFile,
		"fallocate": fallocateReservesRoom, "fallocate beyond the end": fallocateReservesRoomBeyondTheEnd,
		"moved while open": quotaCountsBufferedWritesOfAMove, "linked tree": quotaCountsALinkedFileOnce,
		"open in the trash": quotaLimitsOpenFilesInTheTrash, "too deep": quotasCannotBeNestedTooDeeply,
	} {
		for _, writeback := range []string{"off", "on"} {
			t.Run(name+", writeback "+writeback, func(t *testing.T) {
				dir := "/" + name + writeback
				check(t, os.MkdirAll(a+dir+"/q", 0o755))
				check(t, ctl(a+dir, "writeback "+writeback))
				check(t, ctl(a+dir+"/q", "quota bytes 256K\nquota files 8"))
				test(t, a+dir, b+dir)
			})
		}
	}
}

func quotaIsExactOnOneNode(t *testing.T, a, b string) {
	var writers errgroup.Group
	for i, flags := range []int{0, 0, unix.O_APPEND} {
		writers.Go(func() error { return fillQuota(fmt.Sprint(a, "/q/", i), flags) })
	}
	check(t, writers.Wait())
	wantUsage(t, a+"/q", 3, quotaBytes)
	wantErr(t, os.WriteFile(b+"/q/more", []byte("x"), 0o644), unix.EDQUOT)
	var st unix.Statfs_t
	check(t, unix.Statfs(b+"/q/0", &st))
	if st.Blocks*uint64(st.Bsize) != quotaBytes || st.Bavail != 0 || st.Files != 8 || st.Ffree != 4 {
		t.Errorf("statfs: %+v", st)
	}
}

func quotaBoundsTwoNodes(t *testing.T, a, b string) {
	var writers errgroup.Group
	for i, dir := range []string{a, b} {
		check(t, os.Mkdir(fmt.Sprint(dir, "/q/", i), 0o755))
		writers.Go(func() error { return fillQuota(fmt.Sprint(dir, "/q/", i, "/f"), 0) })
	}
	check(t, writers.Wait())
	if u := usageOf(t, a+"/q"); u.Bytes < quotaBytes || u.Bytes > quotaBytes+quotaBytes/20 {
		t.Errorf("the usage is %+v", u)
	}
}

func fullQuotaAllowsNoGrowth(t *testing.T, a, _ string) {
	content := pattern(quotaBytes)
	write(t, a+"/q/f", content)
	fd := open(t, a+"/q/f", unix.O_RDWR, 0)
	check(t, pwrite(fd, content[:100], 0))
	check(t, unix.Ftruncate(fd, 2*quotaBytes))
	check(t, pwrite(fd, content[:100], 0))
	wantErr(t, pwrite(fd, "in a hole", quotaBytes), unix.EDQUOT)
	wantErr(t, unix.Fallocate(fd, 0, 0, 2*quotaBytes), unix.EDQUOT)
	_, err := unix.CopyFileRange(fd, new(int64), open(t, a+"/q/copy", unix.O_CREAT|unix.O_RDWR, 0o644), nil, 100, 0)
	wantErr(t, err, unix.EDQUOT)
	wantContent(t, a+"/q/f", content+strings.Repeat("\x00", quotaBytes))
	check(t, unix.Ftruncate(fd, 20_000))
	for to, n := open(t, a+"/q/copy", unix.O_RDWR, 0), 1; n > 0; {
		n, err = unix.CopyFileRange(fd, nil, to, nil, 1<<30, 0)
		check(t, err)
	}
	check(t, os.Rename(a+"/q/copy", a+"/q/g"))
	wantUsage(t, a+"/q", 2, 40_000)
	check(t, os.Remove(a+"/q/g"))
	write(t, a+"/q/g", content[20_000:])
	check(t, ctl(a+"/q", "quota bytes 1M"))
	write(t, a+"/q/more", content)
}

func quotaLimitsFiles(t *testing.T, a, _ string) {
	for i := range 8 {
		write(t, fmt.Sprint(a, "/q/", i), "")
	}
	wantErr(t, makeEmpty(a+"/q/new"), unix.EDQUOT)
	wantErr(t, os.Mkdir(a+"/q/new", 0o755), unix.EDQUOT)
	wantErr(t, os.Symlink("0", a+"/q/new"), unix.EDQUOT)
	nameless := fmt.Sprint("/proc/self/fd/", open(t, a+"/q", unix.O_TMPFILE|unix.O_RDWR, 0o644))
	name := func() error {
		return unix.Linkat(unix.AT_FDCWD, nameless, unix.AT_FDCWD, a+"/q/t", unix.AT_SYMLINK_FOLLOW)
	}
	wantErr(t, name(), unix.EDQUOT)
	check(t, os.Link(a+"/q/0", a+"/q/second name"))
	write(t, a+"/outside", "x")
	check(t, os.Rename(a+"/outside", a+"/q/1"))
	check(t, os.Remove(a+"/q/2"))
	check(t, name())
	wantUsage(t, a+"/q", 8, 1)
}

func quotaChecksWhatEnters(t *testing.T, a, _ string) {
	check(t, os.MkdirAll(a+"/tree/sub", 0o755))
	write(t, a+"/tree/sub/f", pattern(quotaBytes))
	write(t, a+"/q/small", "x")
	write(t, a+"/q/empty", "")
	wantErr(t, os.Link(a+"/tree/sub/f", a+"/q/f"), unix.EDQUOT)
	wantErr(t, os.Rename(a+"/tree/sub/f", a+"/q/f"), unix.EDQUOT)
	wantErr(t, os.Rename(a+"/tree", a+"/q/tree"), unix.EDQUOT)
	wantErr(t, renameWith(a+"/q/empty", a+"/tree", unix.RENAME_EXCHANGE), unix.EDQUOT)
	check(t, renameWith(a+"/q/small", a+"/tree", unix.RENAME_EXCHANGE))
	wantUsage(t, a+"/q", 4, quotaBytes)
	check(t, os.Rename(a+"/q/small", a+"/out"))
	eventually(t, func() error { return os.Link(a+"/out/sub/f", a+"/q/f") })
	wantUsage(t, a+"/q", 2, quotaBytes)
}

func nestedQuotasAllHold(t *testing.T, a, _ string) {
	for dir, limit := range map[string]string{"/q/small": "64K", "/q/large": "1G"} {
		check(t, os.Mkdir(a+dir, 0o755))
		check(t, ctl(a+dir, "quota bytes "+limit))
	}
	check(t, fillQuota(a+"/q/small/f", 0))
	check(t, fillQuota(a+"/q/large/f", 0))
	wantUsage(t, a+"/q/small", 1, 64<<10)
	check(t, os.Rename(a+"/q/small/f", a+"/q/large/g"))
	wantUsage(t, a+"/q/large", 2, quotaBytes)
}

func quotaWithTrashAndClones(t *testing.T, a, _ string) {
	q := a + "/q"
	check(t, ctl(q, "trash 1h"))
	check(t, os.Mkdir(q+"/d", 0o755))
	write(t, q+"/d/f", pattern(quotaBytes/2))
	check(t, ctl(q, "clone d copy"))
	wantErr(t, ctl(q, "clone d third"), unix.EDQUOT)
	check(t, ctl(q, "snapshot s"))
	check(t, os.RemoveAll(q+"/d"))
	write(t, q+"/new", "x")
	wantErr(t, os.Rename(q+"/.dc/trash/d", q+"/d"), unix.EDQUOT)
	check(t, ctl(q, "remove-tree copy"))
	check(t, os.Rename(q+"/.dc/trash/d", q+"/d"))
	wantUsage(t, q, 3, quotaBytes/2+1)
}

func quotaReachesAnOpenFile(t *testing.T, a, b string) {
	fd := open(t, a+"/log", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	put(t, fd, pattern(2000))
	check(t, ctl(b, "quota bytes 1K"))
	eventually(t, func() error {
		if _, err := unix.Write(fd, []byte("x")); err != unix.EDQUOT {
			return fmt.Errorf("write returns %v, and fsync %v", err, unix.Fsync(fd))
		}
		return nil
	})
	check(t, os.Rename(a+"/log", a+"-log"))
	put(t, fd, "outside the quota")
}

func fallocateReservesRoom(t *testing.T, a, b string) {
	const size = quotaBytes / 2
	fd := open(t, a+"/q/db", unix.O_CREAT|unix.O_RDWR, 0o644)
	syncAt(t, fd, "inline", 10)
	syncAt(t, fd, pattern(20_000), 30_000)
	check(t, unix.Fallocate(fd, 0, 0, size))
	check(t, unix.Fallocate(fd, unix.FALLOC_FL_ZERO_RANGE, 40_000, 20_000))
	want := make([]byte, size)
	copy(want[10:], "inline")
	copy(want[30_000:], pattern(20_000)[:10_000])
	wantContent(t, b+"/q/db", string(want))
	wantUsage(t, b+"/q", 1, size)
	check(t, fillQuota(b+"/q/other", 0))
	mapped(t, b+"/q/db", 0, []byte(pattern(size)))
	wantContent(t, a+"/q/db", pattern(size))
	check(t, unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, size))
	wantUsage(t, a+"/q", 2, quotaBytes-size)
}

func fallocateReservesRoomBeyondTheEnd(t *testing.T, a, b string) {
	const size = quotaBytes / 2
	fd := open(t, a+"/q/log", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	check(t, unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, size))
	wantContent(t, b+"/q/log", "")
	check(t, fillQuota(a+"/q/other", 0))
	for _, piece := range []string{"small", pattern(size - 10)} {
		put(t, fd, piece)
		check(t, unix.Fsync(fd))
	}
	wantErr(t, pwrite(fd, "too long", 0), unix.EDQUOT)
	wantContent(t, b+"/q/log", "small"+pattern(size-10))
	wantUsage(t, b+"/q", 2, quotaBytes)
	check(t, unix.Ftruncate(fd, size-5))
	wantUsage(t, a+"/q", 2, quotaBytes-5)
	check(t, unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, size))
	wantUsage(t, a+"/q", 2, quotaBytes)
	check(t, unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, size-5, size))
	wantUsage(t, a+"/q", 2, quotaBytes-5)
	wantContent(t, b+"/q/log", "small"+pattern(size-10))
}

// accepted writes to fd until the quota is full, and returns how many bytes that took.
func accepted(t *testing.T, fd int) (total int) {
	t.Helper()
	var err error
	for n := 0; err == nil && total < 4*quotaBytes; total += max(n, 0) {
		n, err = unix.Write(fd, make([]byte, 10_000))
	}
	wantErr(t, err, unix.EDQUOT)
	return total
}

func quotaCountsBufferedWritesOfAMove(t *testing.T, a, _ string) {
	check(t, os.Mkdir(a+"/in", 0o755))
	fd := open(t, a+"/in/f", unix.O_CREAT|unix.O_WRONLY, 0o644)
	put(t, fd, pattern(2*quotaBytes))
	wantErr(t, os.Rename(a+"/in", a+"/q/in"), unix.EDQUOT)
	check(t, unix.Ftruncate(fd, quotaBytes-1000))
	check(t, pwrite(fd, pattern(5000), 0)) // it replaces bytes, so the file still fits
	check(t, os.Rename(a+"/in/f", a+"/q/f"))
	check(t, os.Rename(a+"/q/f", a+"/in/f"))
	check(t, pwrite(fd, "buffered", 0))
	check(t, os.Rename(a+"/in", a+"/q/in"))
	if got := accepted(t, fd); got != 1000 {
		t.Errorf("after the move the file took %d more bytes, want 1000", got)
	}
}

func quotaCountsALinkedFileOnce(t *testing.T, a, _ string) {
	write(t, a+"/q/f", pattern(quotaBytes))
	check(t, os.Mkdir(a+"/links", 0o755))
	check(t, os.Link(a+"/q/f", a+"/links/f"))
	check(t, os.Rename(a+"/links", a+"/q/links"))
	eventually(t, func() error {
		if u := usageOf(t, a+"/q"); u != (quotaStat{2, quotaBytes}) {
			return fmt.Errorf("the usage is %+v", u)
		}
		return nil
	})
}

func quotaLimitsOpenFilesInTheTrash(t *testing.T, a, b string) {
	check(t, ctl(a+"/q", "trash 1h"))
	for _, remover := range []string{a, b, ""} {
		path := a + "/q/temporary"
		if remover == "" { // it is opened where it lies
			path = a + "/q/.dc/trash/temporary"
		}
		fd, err := unix.Open(path, unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND|unix.O_CLOEXEC, 0o644)
		check(t, err)
		if remover != "" {
			check(t, os.Remove(remover+"/q/temporary"))
		}
		got := accepted(t, fd)
		wantErr(t, os.WriteFile(a+"/q/other", make([]byte, 20_000), 0o644), unix.EDQUOT)
		check(t, unix.Close(fd))
		if got < quotaBytes*9/10 || got > quotaBytes {
			t.Errorf("the file took %d bytes under a quota of %d", got, quotaBytes)
		}
		eventually(t, func() error { return os.WriteFile(a+"/q/other", make([]byte, quotaBytes), 0o644) })
		check(t, os.Remove(a+"/q/other"))
	}
}

func quotasCannotBeNestedTooDeeply(t *testing.T, a, _ string) {
	path := a + "/top"
	check(t, os.Mkdir(path, 0o755))
	for range file.MaxNestedQuotas {
		path += "/d"
		check(t, os.Mkdir(path, 0o755))
		check(t, ctl(path, "quota files 100"))
	}
	check(t, ctl(a+"/q", "quota files off"))
	wantErr(t, os.Rename(a+"/top", a+"/q/top"), unix.EDQUOT)
	wantErr(t, ctl(a+"/top", "quota files 100"), unix.EINVAL)
	check(t, os.Rename(a+"/top/d/d", a+"/q/d"))
}

func TestAQuotaThatIsTooDeepToCountRefusesGrowth(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 1)
	top := mount(t, c, 1) + "/top"
	path := top
	for range file.MaxNestedQuotas {
		path += "/d"
		check(t, os.MkdirAll(path, 0o755))
		check(t, ctl(path, "quota files 100"))
	}
	write(t, path+"/old", "")
	// As after a scan that has not reached the innermost.
	check(t, c.Files(1).Configure(t.Context(), file.Ino(stat(t, top).Ino), file.Settings{QuotaFiles: 100}))
	check(t, ctl(top, "quota files 200")) // which waits for the count
	write(t, path+"/../beside", "x")
	wantErr(t, os.Mkdir(path+"/new", 0o755), unix.EDQUOT)
	wantErr(t, os.WriteFile(path+"/old", []byte("x"), 0o644), unix.EDQUOT)
	wantErr(t, os.Link(path+"/../beside", path+"/new"), unix.EDQUOT)
	wantErr(t, os.Rename(path+"/../beside", path+"/new"), unix.EDQUOT)
	check(t, ctl(path, "quota off"))
	write(t, path+"/new", "x")
}

func TestAMoveIntoAQuotaDoesNotDependOnOtherFiles(t *testing.T) { // not parallel: a fork's close would publish
	var stuck atomic.Bool
	a := mount(t, datatest.New(t, 1, datatest.Through(
		func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if _, ok := request.(*dcpb.DataCommitRequest); ok && stuck.Load() {
				return dc.Errorf(dc.Unavailable, "", "", "not now")
			}
			return deliver(ctx)
		})), 1)
	check(t, os.Mkdir(a+"/q", 0o755))
	check(t, os.Mkdir(a+"/d", 0o755))
	check(t, ctl(a+"/q", "quota bytes 256K"))
	other := open(t, a+"/other", unix.O_CREAT|unix.O_WRONLY, 0o644)
	stuck.Store(true)
	defer stuck.Store(false)
	put(t, other, "buffered")
	check(t, os.Rename(a+"/d", a+"/q/d"))
}
