package datafs_test

import (
	"errors"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
)

// uninterrupted repeats a call after the signals of Go's runtime.
func uninterrupted(call func() error) error {
	for {
		if err := call(); err != unix.EINTR {
			return err
		}
	}
}

func tryRange(fd int) error {
	return uninterrupted(func() error { return lockRange(fd, unix.F_OFD_SETLK, unix.F_WRLCK, 0, 1) })
}

func tryFlock(fd int) error {
	return uninterrupted(func() error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) })
}

func TestALockIsFreeAsSoonAsItsFileIsClosed(t *testing.T) {
	a, b := two(t)
	write(t, a+"/f", "")
	for _, try := range []func(int) error{tryRange, tryFlock} {
		for i := range 100 {
			holder, err := unix.Open(a+"/f", unix.O_RDWR|unix.O_CLOEXEC, 0)
			check(t, err)
			next, err := unix.Open([]string{a, b}[i%2]+"/f", unix.O_RDWR|unix.O_CLOEXEC, 0)
			check(t, errors.Join(err, try(holder), unix.Close(holder), try(next), unix.Close(next)))
		}
	}
}

func TestNoLockIsHeldForATaskWhoseLeaseHasEnded(t *testing.T) {
	n := newRestartingNode(t)
	for name, successor := range map[string]string{"/here": n.data, "/there": n.other} {
		task := n.runTask(t)
		holder, err := unix.Open(task.data+name, unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o644)
		check(t, errors.Join(err, tryRange(holder)))
		next := open(t, successor+name, unix.O_RDWR, 0)
		wantErr(t, tryRange(next), unix.EAGAIN)
		task.served.SetLease(leaseclock.Now())
		time.AfterFunc(200*time.Millisecond, func() { _ = unix.Close(holder) })
		check(t, tryRange(next))
	}
}

func TestAFileIsNotLockedWhileAFormerHolderHasItMapped(t *testing.T) {
	n := newRestartingNode(t)
	for name, lose := range map[string]func(){
		"/crash": func() { n.crash(t, nil) },
		"/lease": func() { n.c.Oversleep(2, file.LockTTL) },
	} {
		write(t, n.other+name, "index")
		holder, err := unix.Open(n.data+name, unix.O_RDWR|unix.O_CLOEXEC, 0)
		check(t, errors.Join(err, lockRange(holder, unix.F_OFD_SETLK, unix.F_RDLCK, 1, 1)))
		mapping, err := unix.Mmap(holder, 0, 5, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		check(t, err)
		lose()
		next := open(t, n.data+name, unix.O_RDWR, 0)
		wantErr(t, lockRange(next, unix.F_OFD_GETLK, unix.F_WRLCK, 0, 1), unix.ESTALE)
		wantErr(t, tryRange(next), unix.ESTALE)
		check(t, unix.Munmap(mapping))
		_ = unix.Close(holder) // it is stale
		if lockRange(next, unix.F_OFD_SETLKW, unix.F_RDLCK, 0, 1) == nil {
			t.Error("a caller that took the error for a holder has got its shared lock")
		}
		eventually(t, func() error { return tryRange(next) })
	}
}
