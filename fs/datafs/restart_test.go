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

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// These tests are not parallel: a forked process closes descriptors, which blocks while no daemon runs.

func wantRead(t *testing.T, fd int, want string) {
	t.Helper()
	if got, want := content(fd), fmt.Sprintf("%d bytes, %q", len(want), want); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// readNames reads once from a directory, into a buffer of some size.
func readNames(t *testing.T, dir, size int) []string {
	t.Helper()
	buf := make([]byte, size)
	n, err := unix.ReadDirent(dir, buf)
	check(t, err)
	_, _, names := unix.ParseDirent(buf[:n], -1, nil)
	return names
}

func TestOpenFilesOutliveRestarts(t *testing.T) {
	eachUser(t, func(t *testing.T, n *restartingNode, data string, task *work.Attempt) {
		check(t, os.Mkdir(n.other+"/d", 0o755))
		for _, name := range []string{"b", "c", "d"} {
			write(t, n.other+"/d/"+name, "old")
		}
		write(t, n.other+"/d/.dc/ctl", "snapshot s\n")
		log := open(t, data+"/log", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
		table := open(t, data+"/table", unix.O_CREAT|unix.O_RDWR, 0o644)
		nameless := open(t, data, unix.O_TMPFILE|unix.O_RDWR, 0o644)
		reader, dir := open(t, data+"/d/b", unix.O_RDONLY, 0), open(t, data+"/d", unix.O_RDONLY, 0)
		past := open(t, data+"/d/.dc/snapshots/s/b", unix.O_RDONLY, 0)
		pastDir := open(t, data+"/d/.dc/snapshots/s", unix.O_RDONLY, 0)
		check(t, errors.Join(pwrite(log, "1", 0), pwrite(table, "one", 0), pwrite(nameless, "kept", 0)))
		wantRead(t, table, "one")
		listed := readNames(t, dir, 3*24) // up to b

		n.restart(t, func() {
			wantContent(t, n.other+"/log", "1")
			write(t, n.other+"/d/a", "")
			write(t, n.other+"/d/b", "new")
			write(t, n.other+"/table", "two")
			n.changeLeader()
		})
		n.restart(t, nil)

		syncAt(t, log, "2", 0)
		wantContent(t, n.other+"/log", "12")
		wantRead(t, table, "two")
		syncAt(t, table, "T", 0)
		wantContent(t, n.other+"/table", "Two")
		wantRead(t, nameless, "kept")
		wantRead(t, reader, "new")
		wantRead(t, past, "old")
		wantListing(t, strings.Join(append(listed, readNames(t, dir, 4096)...), " "), "b c d")
		wantListing(t, strings.Join(readNames(t, pastDir, 4096), " "), "b c d")
		check(t, unix.Fstatat(pastDir, "c", new(unix.Stat_t), 0))
		n.wantLost(t, task, false)
	})
}

func TestAFenceOutlivesARestartAndNotACrash(t *testing.T) {
	eachUser(t, func(t *testing.T, n *restartingNode, data string, task *work.Attempt) {
		write(t, n.other+"/f", "...")
		fd := open(t, data+"/f", unix.O_WRONLY, 0)
		check(t, unix.Setxattr(data+"/f", "user.dc.fence", []byte("5@l"), 0))
		n.restart(t, nil)
		syncAt(t, fd, "old", 0)
		syncAt(t, int(fenced(t, n.other+"/f", os.O_WRONLY, "7@l").Fd()), "new", 0)
		wantStale(t, "a deposed writer", errors.Join(pwrite(fd, "bad", 0), unix.Fsync(fd)))
		n.restart(t, nil)
		wantStale(t, "its next write", pwrite(fd, "bad", 0))
		n.wantLost(t, task, false)
		n.crash(t, nil)
		n.wantLost(t, task, true)
		wantContent(t, n.other+"/f", "new")
	})
}

func TestALossIsReportedAsIfThereWereNoRestart(t *testing.T) {
	n := newRestartingNode(t)
	write(t, n.other+"/f", "......")
	writer, bystander := openOnce(t, n.data+"/f", unix.O_WRONLY), open(t, n.data+"/f", unix.O_RDONLY, 0)
	check(t, pwrite(writer, "a", 0))
	n.c.Deafen(2, true)
	syncAt(t, open(t, n.other+"/f", unix.O_WRONLY, 0), "B", 0)
	n.c.Deafen(2, false)
	wantErr(t, unix.Close(writer), unix.ESTALE)
	wantErr(t, syncPath(t, n.data+"/f"), unix.EIO)
	n.restart(t, nil)
	check(t, syncPath(t, n.data+"/f"))
	wantErr(t, unix.Fsync(bystander), unix.EIO)
	check(t, unix.Fsync(bystander))
}

func TestLostWritesMakeOldHandlesStale(t *testing.T) {
	eachEnd(t, func(t *testing.T, n *restartingNode, end func(*testing.T, func())) {
		write(t, n.other+"/f", "safe")
		writer, reader := open(t, n.data+"/f", unix.O_RDWR, 0), open(t, n.data+"/f", unix.O_RDONLY, 0)
		n.full.Store(true)
		check(t, pwrite(writer, "lost", 0))
		wantRead(t, writer, "lost")
		end(t, nil)
		fresh := open(t, n.data+"/f", unix.O_RDWR, 0)
		wantErr(t, unix.Fsync(fresh), unix.EIO)
		for range 2 {
			wantRead(t, fresh, "safe")
			for _, fd := range []int{writer, reader} {
				_, err := unix.Pread(fd, make([]byte, 4), 0)
				wantErr(t, err, unix.ESTALE)
			}
			wantErr(t, pwrite(writer, "more", 0), unix.ESTALE)
			check(t, unix.Fsync(fresh))
			end(t, nil)
		}
	})
}

func TestLocksOutliveARestart(t *testing.T) {
	eachUser(t, func(t *testing.T, n *restartingNode, data string, task *work.Attempt) {
		fd := open(t, data+"/f", unix.O_CREAT|unix.O_RDWR, 0o644)
		for range 20 { // which gets the delegation
			check(t, errors.Join(unix.Flock(fd, unix.LOCK_UN), unix.Flock(fd, unix.LOCK_EX)))
		}
		check(t, lockRange(fd, unix.F_SETLK, unix.F_WRLCK, 0, 1))
		check(t, lockRange(fd, unix.F_OFD_SETLK, unix.F_WRLCK, 1, 1))
		rival, free := open(t, n.other+"/f", unix.O_RDWR, 0), open(t, n.other+"/g", unix.O_CREAT|unix.O_RDWR, 0o644)
		refused := func() {
			t.Helper()
			wantErr(t, unix.Flock(rival, unix.LOCK_EX|unix.LOCK_NB), unix.EAGAIN)
			wantErr(t, lockRange(rival, unix.F_OFD_SETLK, unix.F_WRLCK, 0, 1), unix.EAGAIN)
			wantErr(t, lockRange(rival, unix.F_OFD_SETLK, unix.F_WRLCK, 1, 1), unix.EAGAIN)
		}
		n.restart(t, func() {
			refused()
			n.changeLeader()
			refused()
			check(t, unix.Flock(free, unix.LOCK_EX|unix.LOCK_NB)) // the new leader does not wait for the node
			n.c.Oversleep(2, 2*file.LockTTL)
		})
		syncAt(t, fd, "mine", 0)
		refused()
		check(t, errors.Join(unix.Flock(fd, unix.LOCK_UN), unix.Flock(rival, unix.LOCK_EX|unix.LOCK_NB)))
		n.wantLost(t, task, false)
		eventually(t, func() error { // the session has its ordinary time again
			n.c.Oversleep(2, file.LockTTL)
			if err := pwrite(fd, "late", 0); err != unix.ESTALE {
				return fmt.Errorf("got %v, want ESTALE", err)
			}
			return nil
		})
		n.wantLost(t, task, true)
	})
}

func TestAWaitForALockGoesOnOverARestart(t *testing.T) {
	n := newRestartingNode(t)
	holder := open(t, n.other+"/f", unix.O_CREAT|unix.O_RDWR, 0o644)
	check(t, unix.Flock(holder, unix.LOCK_EX))
	fd, locked := open(t, n.data+"/f", unix.O_RDWR, 0), make(chan error, 1)
	go func() { locked <- flockPatiently(fd) }()
	eventually(t, func() error {
		if locks, err := n.c.Client(1).Locks(t.Context()); len(locks) != 2 {
			return fmt.Errorf("%d locks, %v", len(locks), err)
		}
		return nil
	})
	n.restart(t, func() { check(t, unix.Flock(holder, unix.LOCK_UN)) })
	check(t, <-locked)
	wantErr(t, unix.Flock(holder, unix.LOCK_EX|unix.LOCK_NB), unix.EAGAIN)
}

// flockPatiently goes on after the signals of Go's runtime.
func flockPatiently(fd int) (err error) {
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(fd, unix.LOCK_EX)
	}
	return err
}

func TestTheLockOfATaskThatIsNotResumedIsReleased(t *testing.T) {
	n := newRestartingNode(t)
	task := n.runTask(t)
	fd := openOnce(t, task.data+"/f", unix.O_CREAT|unix.O_RDWR)
	check(t, unix.Flock(fd, unix.LOCK_EX))
	rival := open(t, n.other+"/f", unix.O_RDWR, 0)
	n.restart(t, func() {
		check(t, unix.Unmount(strings.TrimSuffix(task.data, "/data"), unix.MNT_FORCE|unix.MNT_DETACH))
		_, n.tasks = unix.Close(fd), nil
		wantErr(t, unix.Flock(rival, unix.LOCK_EX|unix.LOCK_NB), unix.EAGAIN)
	})
	check(t, flockPatiently(rival))
	check(t, unix.Flock(rival, unix.LOCK_UN))
	check(t, unix.Flock(open(t, n.data+"/f", unix.O_RDWR, 0), unix.LOCK_EX|unix.LOCK_NB))
}

func TestATaskWithALockOutsideDataIsEndedIfARestartBecomesACrash(t *testing.T) {
	n := newRestartingNode(t)
	task := n.runTask(t)
	check(t, unix.Flock(open(t, task.data+"/.dc/ctl", unix.O_RDONLY, 0), unix.LOCK_EX))
	beginRestart := func() {
		next, _ := handover.New()
		n.mounted.BeginRestart(next, true)
	}
	beginRestart()
	n.restart(t, nil)
	n.wantLost(t, task.guest.Attempt, false)
	beginRestart()
	n.crash(t, nil)
	n.wantLost(t, task.guest.Attempt, true)
	_, err := unix.Open(task.data+"/.dc/ctl", unix.O_WRONLY, 0) // a synthetic file, as a row is
	wantErr(t, err, unix.ESTALE)
}

func TestADaemonThatComesTooLateEndsTheHoldersOfLocks(t *testing.T) {
	eachUser(t, func(t *testing.T, n *restartingNode, data string, task *work.Attempt) {
		write(t, n.other+"/f", "text")
		fd := open(t, data+"/f", unix.O_RDONLY, 0)
		check(t, unix.Flock(fd, unix.LOCK_EX))
		n.restart(t, func() { n.c.Oversleep(2, dc.RestartHold) })
		n.wantLost(t, task, true)
		_, err := unix.Pread(fd, make([]byte, 4), 0)
		wantErr(t, err, unix.ESTALE)
	})
}

func TestARemovedFileIsKeptDuringARestart(t *testing.T) {
	n := newRestartingNode(t, datatest.Grace(time.Millisecond), datatest.Groups(3))
	var fds []int
	var inos []file.Ino
	for i := range 8 {
		name := fmt.Sprint("/", i)
		check(t, os.Mkdir(n.other+name, 0o755))
		write(t, n.other+name+"/f", "kept")
		fds = append(fds, openOnce(t, n.data+name+"/f", unix.O_RDONLY))
		inos = append(inos, file.Ino(stat(t, n.other+name+"/f").Ino))
	}
	exists := func(ino file.Ino) error { _, err := n.c.Client(3).Content(t.Context(), ino, 0); return err }
	n.holdSettled = true
	n.restart(t, func() {
		n.changeLeader()
		for i := range fds {
			check(t, os.Remove(fmt.Sprint(n.other, "/", i, "/f")))
		}
		// Several sweeps run meanwhile.
		for began := time.Now(); time.Since(began) < 4*time.Second; time.Sleep(50 * time.Millisecond) {
			for _, ino := range inos {
				check(t, exists(ino))
			}
		}
	})
	n.settle()
	for _, fd := range fds {
		wantRead(t, fd, "kept")
		check(t, unix.Close(fd))
	}
	eventually(t, func() error {
		for _, ino := range inos {
			if err := exists(ino); !errors.Is(err, dc.Stale) {
				return fmt.Errorf("got %v, want that it is purged", err)
			}
		}
		return nil
	})
}

func TestARunningProgramIsBusyAgain(t *testing.T) {
	eachEnd(t, func(t *testing.T, n *restartingNode, end func(*testing.T, func())) {
		path, err := exec.LookPath("sleep")
		check(t, err)
		program, err := os.ReadFile(path)
		check(t, err)
		check(t, os.WriteFile(n.other+"/sleep", program, 0o755))
		cmd := exec.Command("sh", "-c", `exec "$0" 1000`, n.data+"/sleep") // this process must not wait for its mount
		check(t, cmd.Start())
		defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
		eventually(t, func() error {
			state, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", cmd.Process.Pid))
			if !strings.Contains(string(state), "(sleep) S") {
				return fmt.Errorf("it does not run: %s", state)
			}
			return nil
		})
		end(t, func() { // the other node gets the claim to write meanwhile, and keeps it while the file is open
			open(t, n.other+"/sleep", unix.O_RDONLY, 0)
			check(t, unix.Close(openOnce(t, n.other+"/sleep", unix.O_WRONLY)))
		})
		eventually(t, func() error {
			fd, err := unix.Open(n.other+"/sleep", unix.O_WRONLY|unix.O_CLOEXEC, 0)
			if err != unix.ETXTBSY {
				return errors.Join(errors.New("want ETXTBSY"), err, unix.Close(fd))
			}
			return nil
		})
	})
}

func wantAnswer(t *testing.T, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Errorf("the mapping process says %q, want %q", got, want)
	}
}

func TestStoresToAMappingOutliveTheDaemon(t *testing.T) {
	eachEnd(t, func(t *testing.T, n *restartingNode, end func(*testing.T, func())) {
		page := strings.Repeat(".", os.Getpagesize()-2)
		write(t, n.other+"/f", ".."+page+"..")
		ask := child(t, storePath+"="+n.data+"/f")
		ask("1 sync")
		ask("0")
		end(t, nil)
		wantAnswer(t, ask("sync"), "<nil>")
		wantContent(t, n.other+"/f", "SS"+page+"..")

		ask("2")
		end(t, func() { writeAt(t, n.other+"/f", "B", int64(len(page))+2) })
		wantAnswer(t, ask("sync"), "<nil>")
		check(t, syncPath(t, n.data+"/f"))
		wantContent(t, n.other+"/f", "SSS"+page[1:]+"B.")
	})
}

func writeAt(t *testing.T, path, text string, off int64) {
	t.Helper()
	fd := openOnce(t, path, unix.O_WRONLY)
	check(t, errors.Join(pwrite(fd, text, off), unix.Close(fd)))
}

func TestAPageThatTwoNodesChangeDuringARestartIsMerged(t *testing.T) {
	eachUser(t, func(t *testing.T, n *restartingNode, data string, task *work.Attempt) {
		write(t, n.other+"/f", "...")
		ask := child(t, storePath+"="+data+"/f")
		ask("0")
		n.restart(t, func() { writeAt(t, n.other+"/f", "B", 1) })
		wantAnswer(t, ask("2 sync"), "<nil>")
		wantContent(t, n.other+"/f", "SBS")
		n.wantLost(t, task, false)
	})
}

func TestAPageThatTwoNodesChangeOverACrashIsReported(t *testing.T) {
	n := newRestartingNode(t)
	write(t, n.other+"/f", "...")
	ask := child(t, storePath+"="+n.data+"/f")
	ask("0")
	n.crash(t, func() { writeAt(t, n.other+"/f", "B", 1) })
	if answer := ask("sync"); strings.Contains(answer, "<nil>") {
		t.Errorf("the mapping process says %q, want an error", answer)
	}
	wantContent(t, n.other+"/f", ".B.")
	eventually(t, func() error { // the stale page is dropped
		if answer := ask("sync"); !strings.Contains(answer, `".B"`) {
			return errors.New(answer)
		}
		return nil
	})
}

func TestATasksPageDoesNotUndoAnotherWriteAfterACrash(t *testing.T) {
	size := os.Getpagesize()
	rest := strings.Repeat(".", size-3)
	for _, tt := range []struct {
		name    string
		at      int // where another node writes; 0: the leader changes, and so knows nothing of the task's own change
		refused bool
		want    string
	}{
		{"no other write", 0, false, "SS." + rest + "..."},
		{"a write to another page", size, false, "SS." + rest + "B.."},
		{"a write to the same page", 2, true, "S.B" + rest + "..."},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := newRestartingNode(t)
			task, meanwhile := n.runTask(t), n.changeLeader
			if tt.at != 0 {
				meanwhile = func() { writeAt(t, n.other+"/f", "B", int64(tt.at)) }
			}
			write(t, n.other+"/f", strings.Repeat(".", size+3))
			ask := child(t, storePath+"="+task.data+"/f")
			ask("0 sync")
			ask("1")
			n.crash(t, meanwhile)
			if answer := ask("sync"); strings.Contains(answer, "<nil>") == tt.refused {
				t.Errorf("the mapping process says %q; refused: %t", answer, tt.refused)
			}
			wantContent(t, n.other+"/f", tt.want)
			n.wantLost(t, task.guest.Attempt, false)
		})
	}
}

// The files that are saved after the big one get checksums. The order varies, so there are several.
func TestPagesBeyondTheSavedTwinsGoByChecksums(t *testing.T) {
	n := newRestartingNode(t)
	task, size := n.runTask(t), 2100*os.Getpagesize()
	write(t, n.other+"/big", "")
	check(t, os.Truncate(n.other+"/big", int64(size)))
	child(t, storePath+"="+task.data+"/big")("load")
	var asks []func(string) string
	for i := range 8 {
		write(t, fmt.Sprint(n.other, "/", i), "....")
		asks = append(asks, child(t, fmt.Sprint(storePath, "=", task.data, "/", i)))
		asks[i]("")
	}
	for range 4 { // a page that has lost its twin never gets it back
		n.restart(t, nil)
	}
	for i, ask := range asks {
		wantAnswer(t, ask("0 sync"), "<nil>")
		writeAt(t, fmt.Sprint(n.other, "/", i), "B", 3)
		wantAnswer(t, ask("1 sync"), "<nil>")
		wantContent(t, fmt.Sprint(n.other, "/", i), "SS.B")
	}
}

func TestHandlesStayStaleWhenALossOfWriteBackIsAcknowledged(t *testing.T) {
	n := newRestartingNode(t)
	check(t, os.MkdirAll(n.other+"/tree/d", 0o755))
	check(t, ctl(n.other+"/tree", "writeback on"))
	outside := open(t, n.data+"/f", unix.O_CREAT|unix.O_WRONLY, 0o644)
	var fds []int
	for i, mode := range []int{unix.O_RDWR, unix.O_WRONLY, unix.O_WRONLY, unix.O_WRONLY} {
		fds = append(fds, open(t, fmt.Sprint(n.data, "/tree/d/", i), unix.O_CREAT|mode, 0o644))
		syncAt(t, fds[i], "one", 0)
	}
	n.failedTree = file.Ino(stat(t, n.data+"/tree").Ino)
	n.crash(t, nil)
	check(t, ctl(n.data+"/tree", "writeback on"))
	fresh := open(t, n.data+"/tree/d/1", unix.O_WRONLY, 0)
	for i, end := range []func(*testing.T, func()){n.restart, n.crash, n.restart} {
		wantErr(t, unix.Fsync(fds[0]), unix.ESTALE)
		wantErr(t, unix.Fsync(fds[i+1]), unix.ESTALE)
		syncAt(t, fresh, "two", 0)
		syncAt(t, outside, "two", 0)
		end(t, nil)
	}
}

func TestWhatLostNothingGoesOnAfterACrash(t *testing.T) {
	n := newRestartingNode(t)
	n.runHostTask()
	check(t, os.Mkdir(n.other+"/d", 0o755))
	write(t, n.other+"/d/f", "old")
	write(t, n.other+"/d/.dc/ctl", "snapshot s\n")
	log := open(t, n.data+"/log", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND, 0o644)
	table := open(t, n.data+"/table", unix.O_CREAT|unix.O_RDWR, 0o644)
	reader, dir := open(t, n.data+"/d/f", unix.O_RDONLY, 0), open(t, n.data+"/d", unix.O_RDONLY, 0)
	past := open(t, n.data+"/d/.dc/snapshots/s/f", unix.O_RDONLY, 0)
	syncAt(t, log, "1", 0)
	syncAt(t, table, "one", 0)
	wantRead(t, table, "one")
	n.crash(t, func() { write(t, n.other+"/table", "two") })
	n.crash(t, nil)
	syncAt(t, log, "2", 0)
	wantContent(t, n.other+"/log", "12")
	wantRead(t, table, "two")
	syncAt(t, table, "T", 0)
	wantRead(t, reader, "old")
	wantRead(t, past, "old")
	wantListing(t, strings.Join(readNames(t, dir, 4096), " "), "f")
	n.wantLost(t, n.host.Load(), false)
}

func TestACrashMakesALockedFileStaleAndEndsItsHolder(t *testing.T) {
	n := newRestartingNode(t)
	n.runHostTask()
	write(t, n.other+"/f", "text")
	locked, beside := open(t, n.data+"/f", unix.O_RDONLY, 0), open(t, n.data+"/f", unix.O_RDWR, 0)
	check(t, unix.Flock(locked, unix.LOCK_EX))
	n.restart(t, nil)
	n.wantLost(t, n.host.Load(), false)
	n.crash(t, nil)
	n.wantLost(t, n.host.Load(), true)
	n.host.Store(nil)
	for _, fd := range []int{locked, beside} {
		_, err := unix.Pread(fd, make([]byte, 4), 0)
		wantErr(t, err, unix.ESTALE)
	}
	causes, err := os.ReadFile(n.dir + "/.dc/errors")
	if check(t, err); !strings.Contains(string(causes), "the file had a lock") {
		t.Errorf("no cause in %q", causes)
	}
	check(t, syncPath(t, n.data+"/f"))
}

func TestATiedHostTaskIsEndedOnlyByACrash(t *testing.T) {
	n := newRestartingNode(t)
	if n.files.HostTaskOf(1) != nil {
		t.Error("a thread outside tasks was tied")
	}
	n.runHostTask()
	n.files.TieHostTask(n.files.HostTaskOf(1))()
	n.crash(t, nil)
	n.files.TieHostTask(n.files.HostTaskOf(1))
	n.holdSettled = true
	n.restart(t, nil)
	n.wantLost(t, n.host.Load(), false)
	n.crash(t, nil) // before the new daemon has tied it again
	n.wantLost(t, n.host.Load(), true)
}

func TestAMountThatEndsLosesWhatMayHaveBeenMapped(t *testing.T) {
	c := datatest.New(t, 2)
	d := startDaemon(t, c.Client(1), nil)
	open(t, d.data+"/f", unix.O_CREAT|unix.O_RDWR, 0o644)
	open(t, d.data+"/g", unix.O_CREAT|unix.O_WRONLY, 0o644)
	next := startDaemon(t, c.Client(2), d.crash(t))
	wantErr(t, syncPath(t, next.data+"/f"), unix.EIO)
	check(t, syncPath(t, next.data+"/g"))
}

func TestChangesWithWriteBackAreCommittedAtARestart(t *testing.T) {
	eachUser(t, func(t *testing.T, n *restartingNode, data string, task *work.Attempt) {
		check(t, os.Mkdir(n.other+"/tree", 0o755))
		check(t, ctl(n.other+"/tree", "writeback on"))
		fd := open(t, data+"/tree/f", unix.O_CREAT|unix.O_RDWR, 0o644)
		gone := open(t, data+"/tree/gone", unix.O_CREAT|unix.O_RDWR, 0o644)
		check(t, errors.Join(pwrite(fd, "one", 0), pwrite(gone, "kept", 0), unix.Unlink(data+"/tree/gone")))
		n.restart(t, func() { wantContent(t, n.other+"/tree/f", "one") })
		syncAt(t, fd, "two", 3)
		wantRead(t, gone, "kept")
		wantContent(t, n.other+"/tree/f", "onetwo")
		n.wantLost(t, task, false)
	})
}

func TestAnFsyncThatWaitsForACopyGoesOnOverARestart(t *testing.T) {
	var waiting, fetching atomic.Bool
	n := newRestartingNode(t, datatest.Care(-1), datatest.Through(
		func(ctx context.Context, request any, deliver func(context.Context) error) error {
			switch request.(type) {
			case *dcpb.DataLocateRequest:
				waiting.Store(true)
			case *dcpb.BlockFetchRequest:
				for !fetching.Load() && retry.Sleep(ctx, time.Millisecond) {
				}
			}
			return deliver(ctx)
		}))
	check(t, os.Mkdir(n.other+"/scratch", 0o755))
	check(t, ctl(n.other+"/scratch", "replicas 1"))
	write(t, n.other+"/scratch/f", pattern(100_000))
	check(t, os.Rename(n.other+"/scratch/f", n.other+"/f"))
	cmd := exec.Command("sync", n.data+"/f")
	check(t, cmd.Start())
	eventually(t, func() error {
		if !waiting.Load() {
			return errors.New("the fsync does not wait")
		}
		return nil
	})
	n.restart(t, func() { fetching.Store(true) })
	check(t, cmd.Wait())
}

func TestListingsAreCachedAgainAfterARestart(t *testing.T) {
	var lists atomic.Int64
	n := newRestartingNode(t, datatest.LongLeases())
	n.wrap = func(f *datafs.FS) fuse.RawFileSystem { return countedDirs{f, &lists} }
	check(t, os.Mkdir(n.other+"/d", 0o755))
	write(t, n.other+"/d/f", "")
	n.restart(t, nil)
	eventually(t, func() error {
		before := lists.Load()
		if names := listed(n.data + "/d"); lists.Load() != before {
			return fmt.Errorf("the daemon has listed %s", names)
		}
		return nil
	})
}

type countedDirs struct {
	*datafs.FS
	count *atomic.Int64
}

func (c countedDirs) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	c.count.Add(1)
	return c.FS.ReadDir(cancel, in, out)
}
