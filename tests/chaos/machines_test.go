package chaos

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"missingos/tests/internal/localcluster"
)

// machines has a disk for each node, and the id of the boot that daemons see. On a shared disk, one node's fsync would
// hide that another's is missing.
type machines struct {
	disks  []disk
	bootID string
}

// A disk is an ext4 in a file, which is mounted over a node's directory.
type disk struct{ image, dir string }

func newClusterOnDisks(t *testing.T, count int) (*cluster, *machines) {
	top := t.TempDir()
	m := &machines{bootID: top + "/boot"}
	c := &cluster{Cluster: localcluster.Start(t, count, "")}
	c.run(t, "local", "down")
	must(t, os.WriteFile(m.bootID, nil, 0o644))
	const bootID = "/proc/sys/kernel/random/boot_id"
	must(t, unix.Mount(m.bootID, bootID, "", unix.MS_BIND, ""))
	for n := 1; n <= count; n++ {
		d := disk{image: fmt.Sprint(top, "/image", n), dir: fmt.Sprint(c.Dir, "/n", n)}
		runProgram(t, "mkfs.ext4", "-q", "-d", d.dir, d.image, "4G")
		m.disks = append(m.disks, d)
	}
	t.Cleanup(func() {
		if out, err := c.Dcctl("local", "down"); err != nil {
			t.Errorf("local down: %v\n%s", err, out)
		}
		for _, d := range m.disks { // only the logs are kept of a failure
			log, _ := os.ReadFile(d.dir + "/dcd.log")
			_ = unix.Unmount(d.dir, unix.MNT_DETACH)
			_ = os.WriteFile(d.dir+"/dcd.log", log, 0o644)
		}
	})
	c.boot(t, m)
	return c, m
}

func (c *cluster) boot(t *testing.T, m *machines) {
	must(t, os.WriteFile(m.bootID, fmt.Appendln(nil, rand.Uint64()), 0o644))
	for _, d := range m.disks {
		runProgram(t, "mount", "-o", "loop", d.image, d.dir)
	}
	if out, err := c.Dcctl("local", "up"); err != nil {
		t.Fatalf("local up: %v\n%s\n%s", err, out, c.state())
	}
}

// cutPower ends the disks, the daemons and what those have started, calls ended, and boots.
func (c *cluster) cutPower(t *testing.T, m *machines, ended func()) {
	var processes []*os.Process
	for i := range m.disks {
		processes = append(processes, withDescendants(c.pid(t, i+1))...)
	}
	var cutting sync.WaitGroup
	errs := make([]error, len(m.disks))
	for i, d := range m.disks {
		cutting.Go(func() { errs[i] = d.shutDown() })
	}
	cutting.Wait()
	for _, p := range processes {
		_ = p.Kill() // it may have ended by itself
	}
	ended()
	must(t, errors.Join(errs...))
	detachFUSE(t)
	for _, d := range m.disks {
		d.unmount(t)
	}
	c.boot(t, m)
}

func withDescendants(pid int) []*os.Process {
	p, _ := os.FindProcess(pid) // it never fails on Linux
	all := []*os.Process{p}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, list := range lists {
		text, _ := os.ReadFile(list) // the thread may have ended
		for _, word := range strings.Fields(string(text)) {
			if child, err := strconv.Atoi(word); err == nil {
				all = append(all, withDescendants(child)...)
			}
		}
	}
	return all
}

// shutDown writes neither the journal nor the page cache.
func (d disk) shutDown() error {
	f, err := os.Open(d.dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if mounted, err := mountinfo.Mounted(d.dir); err != nil {
		return err
	} else if !mounted { // the call would shut down the filesystem of the host
		return fmt.Errorf("nothing is mounted on %s", d.dir)
	}
	const shutDown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	return unix.IoctlSetPointerInt(int(f.Fd()), shutDown, noLogFlush)
}

// unmount waits until no process or sandbox has the disk any more.
func (d disk) unmount(t *testing.T) {
	must(t, unix.Unmount(d.dir, unix.MNT_DETACH))
	await(t, "the end of "+d.image, func() bool { return runProgram(t, "losetup", "-j", d.image) == "" })
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(3 * time.Minute); !done(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("waited in vain for", what)
		}
	}
}

func runProgram(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", program, err, out)
	}
	return string(out)
}
