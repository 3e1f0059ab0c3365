package datafs_test

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
)

// wantNoNewName tries every way to publish top/d/new, which has lost writes, and then accepts the loss.
func wantNoNewName(t *testing.T, top string) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	lost, good := top+"/d/new", top+"/good"
	check(t, makeEmpty(good))
	old := stat(t, good).Ino
	wantErr(t, unix.Rename(lost, good), unix.EIO)
	wantErr(t, renameWith(lost, good, unix.RENAME_EXCHANGE), unix.EIO)
	wantErr(t, renameWith(good, lost, unix.RENAME_EXCHANGE), unix.EIO)
	wantErr(t, renameWith(lost, top+"/free", unix.RENAME_NOREPLACE), unix.EIO)
	wantErr(t, unix.Link(lost, top+"/free"), unix.EIO)
	wantErr(t, unix.Rename(top+"/d", top+"/free"), unix.EIO)
	_, err := unix.Open(lost, unix.O_RDONLY|unix.O_CLOEXEC, 0) // as shutil.move does next
	wantErr(t, err, unix.EIO)
	if stat(t, good).Ino != old {
		t.Error("the good file was replaced")
	}
	check(t, os.Mkdir(top+"/other", 0o755))
	check(t, unix.Rename(top+"/other", top+"/free"))

	wantErr(t, unix.Fsync(open(t, lost, unix.O_WRONLY, 0)), unix.EIO)
	check(t, unix.Rename(lost, good))
}

func TestAFileWithLostWritesGetsNoNewName(t *testing.T) {
	c := datatest.New(t, 3)
	s := &failing{Service: c.Client(1)}
	d := startDaemon(t, s, nil)
	for _, top := range []string{"/close", "/append", "/crash"} {
		check(t, os.MkdirAll(d.data+top+"/d", 0o755))
	}
	task := d.run(t, 1, 1)
	dropAtClose(t, s, task, "/close/d/new")
	wantNoNewName(t, task.data+"/close")

	fd := open(t, d.data+"/append/d/new", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	s.fail(dc.Unavailable)
	check(t, pwrite(fd, "lost", 0))
	wantErr(t, unix.Rename(d.data+"/append/d/new", d.data+"/append/free"), unix.EIO)
	s.heal()
	wantNoNewName(t, d.data+"/append")

	s.fail(dc.NoSpace)
	defer s.heal()
	for _, path := range []string{d.data + "/crash/d/new", task.data + "/log"} {
		check(t, pwrite(open(t, path, unix.O_CREAT|unix.O_WRONLY, 0o644), "lost", 0))
	}
	next := startDaemon(t, c.Client(2), d.crash(t))
	wantNoNewName(t, next.data+"/crash")
	restarted := next.run(t, 1, 2) // which has told it
	check(t, unix.Rename(restarted.data+"/log", restarted.data+"/log.old"))
}

// EXDEV would make mv(1) copy what is left of the file over the target.
func TestAFileWithLostWritesIsNotMovedToAnotherTree(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	d := startDaemon(t, s, nil)
	task := d.run(t, 1, 1)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for dir, data := range map[string]string{"/host": d.data, "/task": task.data} {
		check(t, os.Mkdir(data+dir, 0o755))
		dropAtClose(t, s, task, dir+"/new")
		lost, elsewhere := data+dir+"/new", filepath.Dir(data)+"/.dc/elsewhere"
		wantErr(t, unix.Rename(lost, elsewhere), unix.EIO)
		wantErr(t, unix.Rename(data+dir, elsewhere), unix.EIO)
		wantErr(t, unix.Link(lost, elsewhere), unix.EIO)
		_, err := unix.Open(lost, unix.O_RDONLY|unix.O_CLOEXEC, 0) // as shutil.move does next
		wantErr(t, err, unix.EIO)

		fd := openOnce(t, task.data+dir+"/new", unix.O_WRONLY)
		wantErr(t, unix.Fsync(fd), unix.EIO)
		check(t, unix.Close(fd))
		wantErr(t, unix.Rename(lost, elsewhere), unix.EXDEV)
		wantErr(t, unix.Rename(data+dir, elsewhere), unix.EXDEV)
		wantErr(t, unix.Link(lost, elsewhere), unix.EXDEV)
	}
}

// The kernel repeats a rename that fails with ESTALE, as the one does that finds the loss.
func TestAFileWhoseWritesAreRefusedAtItsRenameReplacesNothing(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	a := mountOf(t, s, 1)
	write(t, a+"/good", "old")
	s.fail(dc.Stale)
	fd := openOnce(t, a+"/new", unix.O_CREAT|unix.O_WRONLY)
	check(t, pwrite(fd, "lost", 0))
	wantErr(t, unix.Rename(a+"/new", a+"/good"), unix.EIO)
	s.heal()
	wantErr(t, unix.Close(fd), unix.ESTALE)
	wantContent(t, a+"/good", "old")
	write(t, a+"/new", "again")
	check(t, unix.Rename(a+"/new", a+"/good"))
}
