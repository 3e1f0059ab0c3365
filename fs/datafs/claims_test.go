package datafs_test

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
)

// eventually polls until try succeeds.
func eventually(t *testing.T, try func() error) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if err := try(); err == nil {
			return
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}

var orderTests = []syscallTest{
	{"the later of two unpublished writes stays", false, func(t *testing.T, a, b string) {
		write(t, a+"/f", "......")
		first, second := open(t, a+"/f", unix.O_WRONLY, 0), open(t, b+"/f", unix.O_WRONLY, 0)
		check(t, errors.Join(pwrite(first, "aaaa", 0), pwrite(second, "bbbb", 2), pwrite(first, "c", 5)))
		check(t, errors.Join(unix.Fsync(second), unix.Fsync(first)))
		wantContent(t, b+"/f", "aabbbc")
	}},
	{"the timer does not undo a later truncate", false, func(t *testing.T, a, b string) {
		fd, witness := open(t, a+"/f", unix.O_CREAT|unix.O_WRONLY, 0o644), open(t, a+"/g", unix.O_CREAT|unix.O_WRONLY, 0o644)
		put(t, fd, pattern(100_000))
		put(t, witness, "x")
		check(t, os.Truncate(b+"/f", 10))
		eventually(t, func() error {
			if stat(t, b+"/g").Size == 0 {
				return errors.New("the timer has not published")
			}
			return nil
		})
		wantContent(t, b+"/f", pattern(100_000)[:10])
	}},
	{"two nodes store into one mapped page", false, func(t *testing.T, a, b string) {
		write(t, a+"/f", "........")
		here, there := child(t, storePath+"="+a+"/f"), child(t, storePath+"="+b+"/f")
		for i := 0; i < 6; i += 2 {
			here(fmt.Sprint(i))
			there(fmt.Sprint(i + 1))
			here("sync")
			there("sync")
		}
		wantContent(t, a+"/f", "SSSSSS..")
	}},
	{"a dirty page does not undo the write of a node that was writing before", false, func(t *testing.T, a, b string) {
		write(t, a+"/f", "........")
		store := child(t, storePath+"="+a+"/f")
		store("")
		fd := open(t, b+"/f", unix.O_WRONLY, 0)
		store("1 2")
		check(t, errors.Join(pwrite(fd, "BB", 2), unix.Fsync(fd)))
		store("7 sync")
		wantContent(t, b+"/f", ".SBB...S")
	}},
	{"a page that was written and then mapped does not undo a later write", false, func(t *testing.T, a, b string) {
		python(t, a, b, storeThenWriteThere)
	}},
	{"writers on two nodes keep each other's bytes", false, func(t *testing.T, a, b string) {
		const rounds = 300
		write(t, a+"/f", "")
		var writers sync.WaitGroup
		for i, dir := range []string{a, b} {
			fd := open(t, dir+"/f", unix.O_RDWR, 0)
			writers.Go(func() {
				var err error
				for at := i; at < 2*rounds && err == nil; at += 2 {
					_, _ = unix.Pread(fd, make([]byte, 1), 0) // so that the kernel has a page to drop
					_, err = unix.Pwrite(fd, []byte{"ab"[i]}, int64(at))
				}
				if err = errors.Join(err, unix.Fsync(fd)); err != nil {
					t.Error(err)
				}
			})
		}
		writers.Wait()
		wantContent(t, a+"/f", strings.Repeat("ab", rounds))
	}},
}

// storeThenWriteThere stores to a page that it has written, and then overwrites a part of that through the other path.
const storeThenWriteThere = `
import mmap
f = open("f", "w+b", 0); f.write(b"." * 8192)
m = mmap.mmap(f.fileno(), 0); m[1:3] = b"AA"
with open(there + "/f", "r+b") as g: g.seek(2); g.write(b"BB")
m.flush()
want(open(there + "/f", "rb").read(5), b".ABB.")
`

// installShell copies the shell to path, as a program to run.
func installShell(t *testing.T, path string) {
	t.Helper()
	if out, err := exec.Command("cp", "/bin/sh", path).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// runShell runs that copy until stop is called. Another shell starts it: see as.
func runShell(t *testing.T, path string) (stop func()) {
	t.Helper()
	cmd := exec.Command("sh", "-c", `exec "$0" -c 'echo running; read line; type cd >/dev/null'`, path)
	cmd.Stderr = childStderr
	in, err := cmd.StdinPipe()
	check(t, err)
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	stop = sync.OnceFunc(func() { check(t, errors.Join(in.Close(), cmd.Wait())) })
	t.Cleanup(stop)
	_, err = bufio.NewReader(out).ReadString('\n')
	check(t, err)
	return stop
}

func tryOpen(path string, flags int) error {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0o755)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// wantBusyBothWays checks that a program which runs in one mount cannot be changed through another, and the reverse.
func wantBusyBothWays(t *testing.T, runs, writes string) {
	t.Helper()
	installShell(t, writes)
	size := stat(t, writes).Size
	stop := runShell(t, runs)
	for _, flags := range []int{unix.O_WRONLY, unix.O_RDWR | unix.O_APPEND, unix.O_WRONLY | unix.O_CREAT | unix.O_TRUNC} {
		wantErr(t, tryOpen(writes, flags), unix.ETXTBSY)
	}
	wantErr(t, tryOpen(writes, unix.O_RDONLY|unix.O_TRUNC), unix.ETXTBSY)
	wantErr(t, os.Truncate(writes, 1), unix.ETXTBSY)
	check(t, errors.Join(tryOpen(writes, unix.O_RDONLY), os.Chmod(writes, 0o750)))
	if got := stat(t, writes).Size; got != size {
		t.Errorf("the program has %d bytes, want %d", got, size)
	}
	runShell(t, writes)()
	stop()
	f, err := os.OpenFile(writes, os.O_WRONLY, 0)
	check(t, err)
	out, err := exec.Command("sh", "-c", `LC_ALL=C env "$0" -c :`, runs).CombinedOutput()
	if !strings.Contains(string(out), "Text file busy") {
		t.Errorf("running a file that is open for writing: %v: %s", err, out)
	}
	check(t, f.Close())
	runShell(t, runs)()
}

var busyTests = []syscallTest{
	{"a running program is busy on every node", false, func(t *testing.T, a, b string) {
		wantBusyBothWays(t, a+"/sh", b+"/sh")
	}},
	{"a running program can be replaced and removed", false, func(t *testing.T, a, b string) {
		installShell(t, b+"/replaced")
		installShell(t, b+"/removed")
		defer runShell(t, a+"/replaced")()
		defer runShell(t, a+"/removed")()
		write(t, b+"/new", "new")
		check(t, errors.Join(os.Rename(b+"/new", b+"/replaced"), os.Remove(b+"/removed")))
		appendTo(t, b+"/replaced", "er")
		wantContent(t, a+"/replaced", "newer")
	}},
}

func TestAProgramIsBusyBetweenATaskAndItsNode(t *testing.T) {
	t.Parallel()
	host, room := mountRoom(t, datatest.New(t, 1).Client(1), 1)
	task := mountGuest(t, room)
	wantBusyBothWays(t, task+"/one", host+"/one")
	wantBusyBothWays(t, host+"/two", task+"/two")
}

func TestAProgramIsBusyOnlyWhileItsNodeIsHeard(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 3, datatest.LongLeases())
	a, b := mount(t, c, 2), mount(t, c, 1)
	installShell(t, b+"/sh")
	runShell(t, a+"/sh")
	wantErr(t, tryOpen(b+"/sh", unix.O_WRONLY), unix.ETXTBSY)
	c.Deafen(2, true)
	defer c.Deafen(2, false)
	eventually(t, func() error { return tryOpen(b+"/sh", unix.O_WRONLY) })
	c.Deafen(2, false)
	eventually(t, func() error {
		if err := tryOpen(b+"/sh", unix.O_WRONLY); !errors.Is(err, unix.ETXTBSY) {
			return fmt.Errorf("after the node is back: %v, want ETXTBSY", err)
		}
		return nil
	})
}

func TestANodeThatWasCutOffUndoesNothing(t *testing.T) { // not parallel: a fork's close would publish
	c := datatest.New(t, 3)
	a, b := mount(t, c, 2), mount(t, c, 1)
	files := []struct {
		name     string
		later    int64 // where the other node writes
		want     string
		wantSync error
	}{
		{"/same", 1, ".B....", unix.ESTALE},
		{"/apart", 4, "aa..B.", nil},
	}
	var fds []int
	for _, f := range files {
		write(t, a+f.name, "......")
		fds = append(fds, open(t, a+f.name, unix.O_WRONLY, 0))
	}
	for _, fd := range fds {
		put(t, fd, "aa")
	}
	c.Deafen(2, true)
	defer c.Deafen(2, false)
	for _, f := range files {
		fd := open(t, b+f.name, unix.O_WRONLY, 0)
		_, err := unix.Pwrite(fd, []byte("B"), f.later)
		check(t, errors.Join(err, unix.Fsync(fd)))
	}
	c.Deafen(2, false)
	for i, f := range files {
		wantErr(t, unix.Fsync(fds[i]), f.wantSync)
		wantContent(t, b+f.name, f.want)
	}
}

func TestClaimsAndWhiteoutsBeginWhenAllNodesAreUpgraded(t *testing.T) {
	t.Parallel()
	var upgraded atomic.Bool
	c := datatest.New(t, 3, datatest.LongLeases(), datatest.Format012(func() error {
		if upgraded.Load() {
			return nil
		}
		return dc.Errorf(dc.Unsupported, "format", "", "a node is not upgraded")
	}))
	a, b := mount(t, c, 1), mount(t, c, 2)
	installShell(t, b+"/sh")
	runShell(t, a+"/sh")
	fd := open(t, a+"/f", unix.O_CREAT|unix.O_WRONLY, 0o644)
	put(t, fd, "before")
	check(t, tryOpen(b+"/sh", unix.O_WRONLY))
	wantErr(t, renameWith(b+"/f", b+"/g", unix.RENAME_WHITEOUT), unix.EINVAL)

	upgraded.Store(true)
	put(t, fd, " and after")
	check(t, unix.Fsync(fd))
	check(t, renameWith(b+"/f", b+"/g", unix.RENAME_WHITEOUT))
	wantContent(t, b+"/g", "before and after")
	eventually(t, func() error {
		if err := tryOpen(b+"/sh", unix.O_WRONLY); !errors.Is(err, unix.ETXTBSY) {
			return fmt.Errorf("a program that was running already: %v, want ETXTBSY", err)
		}
		return nil
	})
}
