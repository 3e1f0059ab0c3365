package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/fs/datafs/crashtest"
	"missingos/fs/synth"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
)

// These tests are not parallel: the close of a forked process would publish.

// failing is a service whose commits and appends fail while it has an error.
type failing struct {
	datafs.Service
	err atomic.Pointer[dc.Error]
}

func (s *failing) fail(kind dc.Kind) { s.err.Store(dc.Errorf(kind, "commit", "", "the test says so")) }

func (s *failing) heal() { s.err.Store(nil) }

func (s *failing) Commit(ctx context.Context, c file.Commit) (file.Attr, error) {
	if err := s.err.Load(); err != nil {
		return file.Attr{}, err
	}
	return s.Service.Commit(ctx, c)
}

func (s *failing) Append(ctx context.Context, a file.Append) (file.Attr, int64, error) {
	if err := s.err.Load(); err != nil {
		return file.Attr{}, 0, err
	}
	return s.Service.Append(ctx, a)
}

// A daemon is a mount that keeps marks, and notes which tasks it has killed.
type daemon struct {
	*countedNode
	marks  string
	killed sync.Map // by the name of the attempt
}

func startDaemon(t *testing.T, service datafs.Service, marks []byte) *daemon {
	t.Helper()
	return newDaemon(t, service).recover(t, marks)
}

// newDaemon closes copies of the test's descriptors, so all their connections must be served.
func newDaemon(t *testing.T, service datafs.Service) *daemon {
	t.Helper()
	return &daemon{countedNode: mountCounted(t, service), marks: t.TempDir() + "/marks"}
}

func (d *daemon) recover(t *testing.T, marks []byte) *daemon {
	t.Helper()
	check(t, os.WriteFile(d.marks, marks, 0o600))
	file, err := d.files.Recover(d.marks, func(a *work.Attempt) { d.killed.Store(a.Name(), true) })
	check(t, err)
	t.Cleanup(func() { check(t, file.Close()) })
	return d
}

// crash gives the marks that the next daemon would find if this one were killed now.
func (d *daemon) crash(t *testing.T) []byte {
	t.Helper()
	marks, err := os.ReadFile(d.marks)
	check(t, err)
	return marks
}

func (d *daemon) run(t *testing.T, job uint64, attempt uint32) *taskMount {
	t.Helper()
	return d.guest(t, &synth.Guest{Attempt: &work.Attempt{Job: job, Number: attempt}})
}

// adopt serves a task of an earlier daemon. left is nil after a crash.
func (d *daemon) adopt(t *testing.T, task *taskMount, left []byte) {
	t.Helper()
	task.guest.Adopted = true
	task.serve(t, d.countedNode, left)
}

// wantLost checks why a task counts as lost; "" if it must not.
func (d *daemon) wantLost(t *testing.T, task *taskMount, want string) {
	t.Helper()
	if got := d.files.Lost(task.guest.Attempt); (got == "") != (want == "") || !strings.Contains(got, want) {
		t.Errorf("task %s is lost for %q, want %q", task.guest.Attempt.Name(), got, want)
	}
}

func (d *daemon) wantKilled(t *testing.T, task *taskMount, reason string) {
	t.Helper()
	d.wantLost(t, task, reason)
	if _, ok := d.killed.Load(task.guest.Attempt.Name()); !ok {
		t.Errorf("task %s was not killed", task.guest.Attempt.Name())
	}
}

// openOnce opens a file that the test closes itself.
func openOnce(t *testing.T, path string, flags int) int {
	t.Helper()
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o644)
	check(t, err)
	return fd
}

func syncPath(t *testing.T, path string) error {
	t.Helper()
	fd := openOnce(t, path, unix.O_RDONLY)
	defer unix.Close(fd)
	return unix.Fsync(fd)
}

// dropAtClose writes to a file and closes it while nothing can be committed. The service stays so until that is given
// up.
func dropAtClose(t *testing.T, s *failing, task *taskMount, name string) {
	t.Helper()
	loseByClosing(t, s, task, name, openOnce(t, task.data+name, unix.O_WRONLY|unix.O_CREAT))
}

func loseByClosing(t *testing.T, s *failing, task *taskMount, name string, fd int) {
	t.Helper()
	s.fail(dc.NoSpace)
	check(t, pwrite(fd, "lost", 0))
	wantErr(t, unix.Close(fd), unix.ENOSPC)
	eventually(t, func() error {
		if !task.served.Idle() || stat(t, task.data+name).Size != 0 {
			return errors.New("the file is still open")
		}
		return nil
	})
	s.heal()
}

func TestAnFsyncReportsWritesThatWereDroppedAtAClose(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	d := startDaemon(t, s, nil)
	task := d.run(t, 1, 1)
	dropAtClose(t, s, task, "/f")
	wantErr(t, syncPath(t, d.data+"/f"), unix.EIO)
	check(t, syncPath(t, d.data+"/f"))
	wantErr(t, syncPath(t, task.data+"/f"), unix.EIO) // somebody else's fsync does not take the writer's report away
	check(t, syncPath(t, task.data+"/f"))

	dropAtClose(t, s, task, "/emptied")
	check(t, unix.Fsync(open(t, task.data+"/emptied", unix.O_WRONLY|unix.O_TRUNC, 0)))
	d.wantLost(t, task, "")
}

func TestALossOutlastsTheDaemon(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	d := startDaemon(t, s, nil)
	task := d.run(t, 1, 1)
	dropAtClose(t, s, task, "/f")
	next := startDaemon(t, s, startDaemon(t, s, d.crash(t)).crash(t))
	next.wantLost(t, task, "") // its close has failed
	wantErr(t, syncPath(t, next.data+"/f"), unix.EIO)
}

func TestATaskDoesNotReadOldBytesInThePlaceOfItsLostWrites(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	d := startDaemon(t, s, nil)
	batch, service := d.run(t, 1, 1), d.guest(t, &synth.Guest{Attempt: &work.Attempt{Job: 2, Number: 1}, Service: true})
	for name, task := range map[string]*taskMount{"/batch": batch, "/service": service} {
		dropAtClose(t, s, task, name)
		_, err := unix.Pread(open(t, task.data+name, unix.O_RDONLY, 0), make([]byte, 4), 0)
		wantErr(t, err, unix.EIO)
	}
	d.wantLost(t, batch, "")
	d.wantKilled(t, service, "went on to read")
}

func TestEndingATaskDropsNoWriteOfAnother(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	d := startDaemon(t, s, nil)
	ended, healthy := d.run(t, 1, 1), d.run(t, 2, 1)
	const flags = unix.O_CREAT | unix.O_WRONLY | unix.O_APPEND
	first, second := open(t, ended.data+"/f", flags, 0o644), open(t, healthy.data+"/f", flags, 0o644)
	check(t, errors.Join(pwrite(first, "a", 0), pwrite(second, "b", 0)))
	ended.files.LoseDescriptor()
	wantErr(t, pwrite(first, "refused", 0), unix.ESTALE)
	check(t, unix.Fsync(second))
	wantContent(t, d.data+"/f", "ab")
}

func TestALossIsKeptForAFileThatGotItsNameLater(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	d := startDaemon(t, s, nil)
	task := d.run(t, 1, 1)
	fd := openOnce(t, task.data, unix.O_TMPFILE|unix.O_WRONLY)
	path := fmt.Sprint("/proc/self/fd/", fd)
	check(t, unix.Linkat(unix.AT_FDCWD, path, unix.AT_FDCWD, task.data+"/f", unix.AT_SYMLINK_FOLLOW))
	loseByClosing(t, s, task, "/f", fd)
	wantErr(t, syncPath(t, d.data+"/f"), unix.EIO)
}

func TestEveryOpenDescriptorReportsAnAppendWhoseOutcomeIsUnknown(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	path := mountOf(t, s, 1) + "/f"
	fd := open(t, path, unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	others := []int{open(t, path, unix.O_RDONLY, 0), open(t, path, unix.O_RDONLY, 0)}
	s.fail(dc.Unavailable)
	check(t, pwrite(fd, "lost", 0))
	duplicate, err := unix.Dup(fd)
	check(t, err)
	wantErr(t, unix.Close(duplicate), unix.EIO)
	s.heal()
	for _, fd := range append(others, fd) {
		wantErr(t, unix.Fsync(fd), unix.EIO)
		check(t, unix.Fsync(fd))
	}
}

func TestAnFsyncReportsWritesThatAnotherNodeOvertook(t *testing.T) {
	c := datatest.New(t, 3)
	a, b := mount(t, c, 2)+"/f", mount(t, c, 1)+"/f"
	write(t, a, "......") // whose release may come late, and must not take the error of the next write
	fd := openOnce(t, a, unix.O_WRONLY)
	check(t, pwrite(fd, "a", 0))
	c.Deafen(2, true)
	syncAt(t, open(t, b, unix.O_WRONLY, 0), "B", 0)
	c.Deafen(2, false)
	wantErr(t, unix.Close(fd), unix.ESTALE)
	wantErr(t, syncPath(t, a), unix.EIO)
	check(t, syncPath(t, a))
}

func TestAnFsyncReportsWritesThatWereRefusedForTheirFence(t *testing.T) {
	c := datatest.New(t, 3)
	a, b := mount(t, c, 2)+"/f", mount(t, c, 1)+"/f"
	write(t, a, "......")
	old, next := fenced(t, a, os.O_WRONLY, "5@l"), fenced(t, b, os.O_WRONLY, "7@l")
	syncAt(t, int(next.Fd()), "new", 0)
	check(t, pwrite(int(old.Fd()), "old", 0))
	wantErr(t, old.Close(), unix.ESTALE)
	check(t, fenced(t, a, os.O_WRONLY, "8@l").Sync())
	wantErr(t, syncPath(t, a), unix.EIO)
}

func TestATaskWhoseLockIsLostIsEnded(t *testing.T) {
	c := datatest.New(t, 1)
	s := &failing{Service: c.Client(1)}
	d := startDaemon(t, s, nil)
	task := d.run(t, 1, 1)
	fd := open(t, task.data+"/f", unix.O_CREAT|unix.O_RDWR, 0o644)
	check(t, unix.Flock(fd, unix.LOCK_EX))
	s.fail(dc.NoSpace)
	check(t, pwrite(fd, "lost", 0))
	c.Oversleep(1, file.LockTTL)
	wantErr(t, pwrite(fd, "more", 4), unix.ESTALE)
	d.wantKilled(t, task, "locks")
	wantErr(t, syncPath(t, d.data+"/f"), unix.EIO)
}

func TestACrashEndsOnlyTheTasksThatLostWrites(t *testing.T) {
	c := datatest.New(t, 3)
	s := &failing{Service: c.Client(1)}
	d := startDaemon(t, s, nil)
	loser, clean, fencer := d.run(t, 1, 1), d.run(t, 2, 1), d.run(t, 3, 1)
	shared := open(t, clean.data+"/shared", unix.O_CREAT|unix.O_RDWR, 0o644)
	own := open(t, clean.data+"/own", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	syncAt(t, shared, "safe", 0)
	syncAt(t, own, "one", 0)
	open(t, fencer.data+"/fenced", unix.O_CREAT|unix.O_WRONLY, 0o644)
	check(t, unix.Setxattr(fencer.data+"/fenced", "user.dc.fence", []byte("5@l"), 0))
	s.fail(dc.NoSpace)
	for _, path := range []string{loser.data + "/shared", loser.data + "/private", d.data + "/host"} {
		check(t, pwrite(open(t, path, unix.O_CREAT|unix.O_WRONLY, 0o644), "lost", 0))
	}
	marks := d.crash(t)

	next := startDaemon(t, c.Client(3), startDaemon(t, c.Client(2), marks).crash(t)) // the first gets no further
	third := newDaemon(t, c.Client(2))
	clean.served.Close()
	next.wantLost(t, loser, "its writes to /dc/data were lost")
	next.wantLost(t, fencer, "a file that it had open")
	next.adopt(t, clean, nil)
	syncAt(t, own, "two", 0)
	wantContent(t, next.data+"/own", "onetwo")
	wantErr(t, unix.Fsync(shared), unix.EIO)
	wantErr(t, syncPath(t, next.data+"/host"), unix.EIO)
	check(t, syncPath(t, next.run(t, 1, 2).data+"/private")) // the restart has told it
	next.wantLost(t, clean, "")

	left := clean.served.Close()
	third.recover(t, next.crash(t)).adopt(t, clean, left)
	syncAt(t, own, "three", 0)
	third.wantLost(t, clean, "")
	s.heal()
}

func TestAfterACrashWithoutMarksAnFsyncEndsTheTask(t *testing.T) {
	c := datatest.New(t, 3)
	task := startDaemon(t, c.Client(1), nil).run(t, 1, 1)
	check(t, makeEmpty(task.data+"/f"))
	next := startDaemon(t, c.Client(2), nil)
	task.served.Close()
	next.adopt(t, task, nil)
	check(t, lstatErr(task.data+"/f"))
	next.wantLost(t, task, "")
	wantErr(t, syncPath(t, task.data+"/f"), unix.ESTALE)
	next.wantKilled(t, task, "may have been lost")
}

func TestATaskThatContinuesAListingOfAnEarlierDaemonIsEnded(t *testing.T) {
	c := datatest.New(t, 3)
	d, next := startDaemon(t, c.Client(1), nil), newDaemon(t, c.Client(2))
	task := d.run(t, 1, 1)
	check(t, makeEmpty(task.data+"/f"))
	dir := open(t, task.data, unix.O_RDONLY, 0)
	_, err := unix.ReadDirent(dir, make([]byte, 32)) // which holds one entry
	check(t, err)
	left := task.served.Close()
	next.recover(t, d.crash(t)).adopt(t, task, left)
	eventually(t, func() error { // the kernel may have the rest of the entries
		if _, err := unix.ReadDirent(dir, make([]byte, 4096)); err != unix.EBADF {
			return fmt.Errorf("got %v, want EBADF", err)
		}
		return nil
	})
	next.wantKilled(t, task, "a file that it had open")
}

func TestWritesAreNotBufferedIfTheyCannotBeMarked(t *testing.T) {
	s := &failing{Service: datatest.New(t, 1).Client(1)}
	n := mountCounted(t, s)
	_, err := n.files.Recover(t.TempDir()+"/absent/marks", nil)
	check(t, err)
	fd := open(t, n.data+"/f", unix.O_CREAT|unix.O_WRONLY, 0o644)
	s.fail(dc.NoSpace)
	wantErr(t, pwrite(fd, "refused", 0), unix.ENOSPC)
	s.heal()
}

// Another node may have started the task again, and a late append would follow those of its successor.
func TestWritesOfATaskWhoseLeaseHasEndedAreNeverPublished(t *testing.T) {
	c := datatest.New(t, 3)
	s := &failing{Service: c.Client(1)}
	d := startDaemon(t, s, nil)
	task := d.run(t, 1, 1)
	task.served.SetLease(time.Duration(synth.FirstNumber()) + time.Hour)
	fd := open(t, task.data+"/log", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	syncAt(t, fd, "first", 0)
	s.fail(dc.NoSpace)
	check(t, pwrite(fd, "late", 0))
	task.served.SetLease(1)
	s.heal()
	wantErr(t, syncPath(t, d.data+"/log"), unix.ESTALE)
	wantErr(t, unix.Unlink(task.data+"/log"), unix.ESTALE)
	wantContent(t, mount(t, c, 2)+"/log", "first")
	d.wantKilled(t, task, "lease")
}

func TestATaskThatLosesChangesWithWriteBackStartsAgainInTheFailedTree(t *testing.T) {
	h := newHolder(t)
	d := startDaemon(t, h.c.Files(2), nil)
	loser, bystander := d.run(t, 1, 1), d.run(t, 2, 1)
	h.lose(t, func() error { return unix.Mkdir(loser.data+"/tree/lost", 0o755) })
	if !d.files.Uncommitted(loser.guest.Attempt) || d.files.Uncommitted(bystander.guest.Attempt) {
		t.Error("only the first task should have uncommitted changes")
	}
	afterCrash := startDaemon(t, h.c.Client(3), d.crash(t))
	afterCrash.wantLost(t, loser, "were lost")
	afterCrash.wantLost(t, bystander, "")

	check(t, os.Mkdir(h.b+"/other", 0o755)) // which revokes the delegation
	h.reconnect()
	wantErr(t, crashtest.Sync(h.a), unix.EIO)
	d.wantKilled(t, loser, "write-back")
	d.wantLost(t, bystander, "")
	wantErr(t, unix.Mkdir(bystander.data+"/tree/refused", 0o755), unix.EIO)
	syncAt(t, open(t, d.run(t, 1, 2).data+"/tree/again", unix.O_CREAT|unix.O_WRONLY, 0o644), "again", 0)
	wantContent(t, h.b+"/again", "again")
}
