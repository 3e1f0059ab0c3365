package datafs_test

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
)

// doomedChild is child for one that is to get SIGBUS. killed waits for that, and lets the child make no further access.
func doomedChild(t *testing.T, variable string) (ask func(string), killed func()) {
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), variable)
	var report strings.Builder
	cmd.Stderr = &report
	in, err := cmd.StdinPipe()
	check(t, err)
	out, err := cmd.StdoutPipe()
	check(t, errors.Join(err, cmd.Start()))
	lines := bufio.NewReader(out)
	ask = func(question string) {
		_, _ = io.WriteString(in, question+"\n") // it may be dead already
		_, _ = lines.ReadString('\n')
	}
	return ask, func() {
		t.Helper()
		_ = in.Close()
		if err := cmd.Wait(); err == nil || !strings.Contains(report.String(), "SIGBUS") {
			t.Errorf("the newcomer has ended with %v, want SIGBUS:\n%.300s", err, &report)
		}
	}
}

// words gives a page that begins with a text, and has numbers at some offsets.
func words(text string, numbers map[int]uint32) string {
	page := make([]byte, os.Getpagesize())
	copy(page, text)
	for at, number := range numbers {
		binary.NativeEndian.PutUint32(page[at:], number)
	}
	return string(page)
}

var (
	berkeleyRegion = words("", map[int]uint32{0: 0x120897, 8: 5, 12: 3, 16: 28})
	plainTDB       = words("TDB file\n", map[int]uint32{32: 0x2601196d})
	mutexTDB       = words("TDB file\n", map[int]uint32{32: 0x2601196d, 40: 0xbad1a52, 60: 1})
)

// accessFails tells whether a new process gets SIGBUS for its first access to a writable mapping.
func accessFails(t *testing.T, path string) bool {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env, cmd.Stdin = append(os.Environ(), storePath+"="+path), strings.NewReader("101 sync\n")
	out, err := cmd.CombinedOutput()
	if err != nil && !strings.Contains(string(out), "SIGBUS") {
		t.Fatalf("%v: %.300s", err, out)
	}
	return err != nil
}

func TestOnlyTheFirstConnectionMapsARegionOfBerkeleyDB(t *testing.T) {
	n := newSharingNode(t)
	for name, pair := range map[string][2]string{
		"task and host": {n.task, n.data}, "host and task": {n.data, n.holder}, "two nodes": {n.task, n.other},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := pair[0]+"/"+name, pair[1]+"/"+name
			write(t, a, berkeleyRegion)
			t.Run("beside the first", func(t *testing.T) {
				first := child(t, storePath+"="+a)
				first("100")
				if !accessFails(t, b) {
					t.Error("the newcomer has mapped the region")
				}
				if got, err := os.ReadFile(b); err != nil || got[101] != 0 {
					t.Errorf("a reader gets %v, or the newcomer's store", err)
				}
				if accessFails(t, a) {
					t.Error("another process of the first connection is refused")
				}
				wantAnswer(t, first("102 sync"), "<nil>")
			})
			if accessFails(t, b) {
				t.Error("the next user is refused after the first has ended")
			}
		})
	}
	n.wantError(t, "a region of a Berkeley DB environment")
}

// Its maker stores the magic number last, through the mapping.
func TestANewRegionOfBerkeleyDBIsKnownByItsName(t *testing.T) {
	n := newSharingNode(t)
	fd := open(t, n.task+"/__db.001", unix.O_RDWR|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o644)
	check(t, unix.Ftruncate(fd, int64(os.Getpagesize())))
	if !accessFails(t, n.data+"/__db.001") {
		t.Error("the newcomer has mapped the region")
	}
}

func TestAReservationOutlivesARestartAndAnOutage(t *testing.T) {
	n := newRestartingNode(t, datatest.ShortLocks())
	task := n.runTask(t)
	write(t, n.data+"/f", berkeleyRegion)
	first := child(t, storePath+"="+task.data+"/f")
	first("100")
	n.restart(t, nil)
	if !accessFails(t, n.other+"/f") || !accessFails(t, n.data+"/f") {
		t.Error("a newcomer has mapped the region after a restart")
	}
	wantAnswer(t, first("102 sync"), "<nil>")

	n.c.Oversleep(2, datatest.LockExpiry*100)
	eventually(t, func() error {
		if n.service.HeldLocks(inodeOf(t, n.other+"/f")) == nil {
			return errors.New("the reservation is not back")
		}
		return nil
	})
	if !accessFails(t, n.other+"/f") {
		t.Error("a newcomer has mapped the region after an outage")
	}
	wantAnswer(t, first("103 sync"), "<nil>")
	n.wantLost(t, task.guest.Attempt, false)
}

func TestAnIdleProgramGetsItsReservationBackAfterACrash(t *testing.T) {
	n := newRestartingNode(t, datatest.ShortLocks())
	write(t, n.data+"/f", berkeleyRegion)
	first := child(t, storePath+"="+n.data+"/f")
	first("100 sync")
	n.crash(t, nil)
	eventually(t, func() error {
		if n.service.HeldLocks(inodeOf(t, n.other+"/f")) == nil {
			return errors.New("the reservation is not back")
		}
		return nil
	})
	if !accessFails(t, n.other+"/f") {
		t.Error("a newcomer has mapped the region")
	}
	wantAnswer(t, first("102 sync"), "<nil>")
}

func TestAClashSparesAThirdConnectionThatStoresToOtherBytes(t *testing.T) {
	n := newSharingNode(t)
	write(t, n.data+"/f", "....")
	first := child(t, storePath+"="+n.data+"/f")
	first("")
	bystander := child(t, storePath+"="+n.task+"/f")
	bystander("")
	m := mapShared(t, open(t, n.holder+"/f", unix.O_RDWR|unix.O_CLOEXEC, 0), unix.PROT_READ|unix.PROT_WRITE)
	first("0")
	bystander("3")
	storeText(t, m, "N")
	if err := unix.Msync(m, unix.MS_SYNC); err == nil {
		t.Error("the newcomer's msync succeeds")
	}
	wantAnswer(t, bystander("sync"), "<nil>")
	wantAnswer(t, first("sync"), "<nil>")
	wantContent(t, n.other+"/f", "S..S")
}

func TestTDBIsRefusedItsFirstLockOnlyIfItHasMutexes(t *testing.T) {
	n := newSharingNode(t)
	lockAndUnlock := func(path string) error {
		fd := uintptr(open(t, path, unix.O_RDWR|unix.O_CLOEXEC, 0))
		err := unix.FcntlFlock(fd, unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK, Len: 1})
		return errors.Join(err, unix.FcntlFlock(fd, unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK, Len: 1}))
	}
	for name, tt := range map[string]struct {
		content string
		want    error
	}{"/plain": {plainTDB, nil}, "/mutexes": {mutexTDB, unix.EBUSY}} {
		write(t, n.data+name, tt.content)
		check(t, lockAndUnlock(n.task+name))
		for _, newcomer := range []string{n.data, n.other} {
			if err := lockAndUnlock(newcomer + name); !errors.Is(err, tt.want) {
				t.Errorf("the lock of %s: %v, want %v", newcomer+name, err, tt.want)
			}
			wantContent(t, newcomer+name, tt.content)
		}
	}
	n.wantError(t, "a tdb database with mutexes")
}

// Node's package lmdb has the format word of LMDB's main branch, but another index and another data file.
func TestOnlyProvedLayoutsOfLMDBAreShared(t *testing.T) {
	n := newSharingNode(t)
	index := words("", map[int]uint32{0: 0xbeefc0de, 4: 0x2c2f6002, 40: 0x90, 80: 0x90})
	for name, tt := range map[string]struct {
		data map[int]uint32
		want error
	}{
		"/main": {map[int]uint32{16: 0xbeefc0de, 20: 1}, nil},
		"/node": {map[int]uint32{24: 0xbeefc0de, 28: 2}, unix.EBUSY},
		"/next": {map[int]uint32{16: 0xbeefc0de, 20: 2}, unix.EBUSY},
	} {
		write(t, n.data+name, words("", tt.data))
		write(t, n.data+name+"-lock", index)
		join := func(dir string) (int, error) {
			fd := open(t, dir+name+"-lock", unix.O_RDWR|unix.O_CLOEXEC, 0)
			_ = unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Len: 1})
			return fd, unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_RDLCK, Len: 1})
		}
		first, err := join(n.task)
		check(t, err)
		neighbour, err := join(n.task)
		check(t, err)
		for _, newcomer := range []string{n.data, n.other} {
			if _, err := join(newcomer); !errors.Is(err, tt.want) {
				t.Errorf("the lock of %s: %v, want %v", newcomer+name, err, tt.want)
			}
		}
		for _, fd := range []int{first, neighbour} {
			check(t, unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}))
		}
		if tt.want != nil {
			wantContent(t, n.other+name+"-lock", index)
		}
	}
	n.wantError(t, "a layout that cannot be shared")
}
