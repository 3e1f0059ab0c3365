package chaos

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/crashtest"
	"missingos/tests/need"
)

const (
	pageBytes = 4096
	dbPages   = 256
)

// Each node has its directory on an ext4 in a file, which is shut down under it.
func TestWhatWasSyncedOutlivesAPowerCutOfAllNodes(t *testing.T) {
	cuts := 4 // one for each habit, and one for all together
	if long {
		cuts = 16
	}
	if inOwnMounts(t) {
		c, m := newClusterOnDisks(t, nodes)
		writeAmongPowerCuts(t, c, m, cuts)
	}
}

func writeAmongPowerCuts(t *testing.T, c *cluster, m *machines, cuts int) {
	var users []*user
	for n := 1; n <= nodes; n++ {
		u := &user{name: fmt.Sprint("data/chaos/", n), logs: map[string]int{}, writeBack: c.writeBack}
		dir := filepath.Join(c.Mount(n), u.name)
		must(t, os.MkdirAll(dir, 0o755))
		u.begin(t, dir)
		users = append(users, u)
	}
	for cut := range cuts {
		for i, u := range users {
			must(t, u.beginLogs(filepath.Join(c.Mount(i+1), u.name)))
		}
		// One habit at a time, but for every fourth cut: whoever syncs a store does so for all.
		var writing sync.WaitGroup
		var off atomic.Bool
		var done atomic.Int64
		for i, u := range users {
			for k, habit := range []func(dir string) error{u.overwrite, u.replace, u.log} {
				if cut%4 != k && cut%4 != 3 {
					continue
				}
				writing.Go(func() {
					for !off.Load() {
						if habit(filepath.Join(c.Mount(i+1), u.name)) == nil {
							done.Add(1)
						}
					}
				})
			}
		}
		for deadline := time.Now().Add(time.Minute); done.Load() < 30 && time.Now().Before(deadline); {
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(time.Duration(random.IntN(1500)) * time.Millisecond)
		c.countDeferred(t)
		c.cutPower(t, m, func() { off.Store(true); writing.Wait() })
		t.Logf("cut %d, after %d changes", cut, done.Load())
		c.healed(t, []string{"data"})
		for i, u := range users {
			for _, err := range u.check(filepath.Join(c.Mount((i+1)%nodes+1), u.name)) {
				t.Errorf("cut %d: %v", cut, err)
			}
		}
		if t.Failed() || done.Load() < 30 {
			t.Fatal(c.state())
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (c *cluster) pid(t *testing.T, node int) (pid int) {
	text, err := os.ReadFile(filepath.Join(c.Dir, fmt.Sprint("n", node), "dcd.pid"))
	must(t, err)
	_, err = fmt.Sscan(string(text), &pid)
	must(t, err)
	return pid
}

// stamped gives n bytes that begin with a number and follow from it.
func stamped(number uint64, n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(number), byte(number >> 8), byte(number >> 16)}).Read(b)
	binary.BigEndian.PutUint64(b, number)
	return b
}

func lengthOf(number uint64) int { return []int{20_000, 100, 60_000, 9_000, 1 << 20}[number%5] }

// A user has three habits, and knows of each what must be left: what was synced, or something later.
type user struct {
	name      string
	number    atomic.Uint64 // of the last write
	writeBack bool

	pages    [dbPages]uint64
	replaced uint64
	logs     map[string]int // bytes
	begun    []string       // logs that have no more than that
}

func write(path string, flags int, synced bool, fill func(*os.File) error) error {
	f, err := os.OpenFile(path, os.O_WRONLY|flags, 0o644)
	if err != nil {
		return err
	}
	if err = fill(f); err == nil && synced {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// create writes a file and syncs it.
func create(path string, content []byte) error {
	return write(path, os.O_CREATE, true, func(f *os.File) error { _, err := f.Write(content); return err })
}

func (u *user) begin(t *testing.T, dir string) {
	must(t, create(dir+"/db", bytes.Repeat(stamped(0, pageBytes), dbPages)))
	must(t, create(dir+"/current", stamped(0, lengthOf(0))))
}

func (u *user) overwrite(dir string) error {
	number, pages, synced := u.number.Add(1), random.Perm(dbPages)[:5], random.IntN(8) == 0
	err := write(dir+"/db", 0, synced, func(f *os.File) (err error) {
		for _, p := range pages {
			_, failed := f.WriteAt(stamped(number, pageBytes), int64(p)*pageBytes)
			err = errors.Join(err, failed)
		}
		return err
	})
	if err == nil && synced {
		for _, p := range pages {
			u.pages[p] = number
		}
	}
	return err
}

// replace never syncs the file. With write-back the rename counts only once the directory is synced.
func (u *user) replace(dir string) error {
	number := u.number.Add(1)
	temp := fmt.Sprint(dir, "/temp", number)
	err := os.WriteFile(temp, stamped(number, lengthOf(number)), 0o644)
	if err == nil {
		err = os.Rename(temp, dir+"/current")
	}
	if err == nil && (!u.writeBack || random.IntN(8) == 0 && crashtest.Sync(dir) == nil) {
		u.replaced = number
	}
	return err
}

// beginLogs makes files and syncs them; some lie in their inodes.
func (u *user) beginLogs(dir string) error {
	for len(u.begun) < 40 {
		name, head := fmt.Sprint("/log", u.number.Add(1)), 8+random.IntN(20_000)
		if err := write(dir+name, os.O_CREATE, true, func(f *os.File) error { _, err := f.Write(stamped(0, head)); return err }); err != nil {
			return err
		}
		u.logs[name], u.begun = head, append(u.begun, name)
	}
	return nil
}

// log goes on with one of those, and never syncs.
func (u *user) log(dir string) error {
	time.Sleep(50 * time.Millisecond)
	if len(u.begun) == 0 {
		return io.EOF
	}
	name, more := u.begun[0], make([]byte, 10_000)
	if u.begun = u.begun[1:]; random.IntN(2) == 0 {
		return write(dir+name, os.O_APPEND, false, func(f *os.File) error { _, err := f.Write(more); return err })
	}
	return write(dir+name, 0, false, func(f *os.File) error { _, err := f.WriteAt(more, int64(u.logs[name])); return err })
}

func (u *user) check(dir string) (wrong []error) {
	holds := func(what string, got []byte, err error, least uint64, length func(uint64) int) {
		n := binary.BigEndian.Uint64(append(bytes.Clone(got), make([]byte, 8)...))
		if err != nil || n < least || !bytes.Equal(got, stamped(n, length(n))) {
			wrong = append(wrong, fmt.Errorf("%s%s has %d bytes that say they are write %d, %v; it had write %d", dir, what, len(got), n, err, least))
		}
	}
	for p, least := range u.pages {
		got, err := readAt(dir+"/db", p*pageBytes, pageBytes)
		holds(fmt.Sprint("/db, page ", p), got, err, least, func(uint64) int { return pageBytes })
	}
	got, err := os.ReadFile(dir + "/current")
	holds("/current", got, err, u.replaced, lengthOf)
	for name, head := range u.logs {
		got, err := readAt(dir+name, 0, head)
		holds(name, got, err, 0, func(uint64) int { return head })
	}
	return wrong
}

func readAt(path string, off, n int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b := make([]byte, n)
	n, err = f.ReadAt(b, int64(off))
	return b[:n], err
}

// inOwnMounts runs the test again in a mount namespace of its own, and tells whether this is that run.
func inOwnMounts(t *testing.T) bool {
	if _, err := os.Stat("/dev/loop-control"); err != nil || os.Geteuid() != 0 {
		t.Skip("it takes root and loop devices")
	}
	need.Program(t, "mkfs.ext4", "e2fsck", "losetup")
	if !inSeededProcess(t, unix.CLONE_NEWNS) {
		return false
	}
	detachFUSE(t) // those of others, which could not end while they are mounted here
	return true
}

func detachFUSE(t *testing.T) {
	mounts, err := os.ReadFile("/proc/self/mounts")
	must(t, err)
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); strings.HasPrefix(f[2], "fuse.") {
			_ = unix.Unmount(f[1], unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) // it may be gone
		}
	}
}
