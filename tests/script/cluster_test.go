package script

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/admit"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
	"missingos/tests/internal/images"
	"missingos/tests/internal/localcluster"
	"missingos/tests/internal/nodefiles"
)

const (
	nodes           = 3
	defaultClusters = 6 // that run at once, unless the machine is overloaded
	dirPrefix       = "dc-script-"
)

var (
	// runDir has the programs and the clusters. t.TempDir is too long for a socket, and closed to other users.
	runDir = filepath.Join(os.TempDir(), dirPrefix+strconv.Itoa(os.Getpid()))
	serial atomic.Int64
	slots  semaphore
)

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "mkimage" {
		os.Exit(images.Main(os.Args[1:]))
	}
	var err error
	slots.free, err = strconv.Atoi(cmp.Or(os.Getenv("DC_SCRIPT_CLUSTERS"), strconv.Itoa(defaultClusters)))
	if err != nil || slots.free < 1 {
		fmt.Fprintln(os.Stderr, "script: DC_SCRIPT_CLUSTERS must be a positive number")
		os.Exit(2)
	}
	flag.Parse()                          // or m.Run would, and the Makefile's -parallel would win
	_ = flag.Set("test.parallel", "1000") // all tests wait for slots, which decides their order
	if clients, err := filepath.Abs("../../bin/s3-clients/bin"); err == nil {
		_ = os.Setenv("PATH", os.Getenv("PATH")+":"+clients)
	}
	clearAway()
	if err := cmp.Or(mountTmpfs(), installMkimage()); err != nil {
		fmt.Fprintln(os.Stderr, "script:", err)
		os.Exit(2)
	}
	status := m.Run()
	sweep(runDir, func() {})
	os.Exit(status)
}

// A place is a directory of runDir that has clusters.
type place string

const (
	onDisk   place = "d"
	anywhere place = "a"
)

// mountTmpfs keeps the clusters that need no disk in memory, if DC_SCRIPT_TMPFS gives a size.
func mountTmpfs() error {
	size := os.Getenv("DC_SCRIPT_TMPFS")
	if size == "" {
		return nil
	}
	dir := filepath.Join(runDir, string(anywhere))
	err := cmp.Or(os.MkdirAll(dir, 0o755), syscall.Mount("scripts", dir, "tmpfs", 0, "mode=755,size="+size))
	if err != nil {
		return fmt.Errorf("mount a tmpfs for DC_SCRIPT_TMPFS=%s: %w", size, err)
	}
	return nil
}

// installMkimage puts this program on the PATH of all scripts, under the name mkimage.
func installMkimage() error {
	self, err := os.Executable()
	dir := filepath.Join(runDir, "tools")
	return cmp.Or(err, os.MkdirAll(dir, 0o755), os.Symlink(self, filepath.Join(dir, "mkimage")),
		os.Setenv("PATH", os.Getenv("PATH")+":"+dir))
}

// A semaphore gives its next free slot to the waiter that expects to keep it longest.
type semaphore struct {
	mu      sync.Mutex
	free    int
	waiters []waiter
}

type waiter struct {
	expected time.Duration
	granted  chan struct{}
}

func (s *semaphore) acquire(expected time.Duration) {
	granted := make(chan struct{})
	s.mu.Lock()
	if s.free > 0 {
		s.free--
		close(granted)
	} else {
		s.waiters = append(s.waiters, waiter{expected, granted})
		slices.SortStableFunc(s.waiters, func(a, b waiter) int { return cmp.Compare(b.expected, a.expected) })
	}
	s.mu.Unlock()
	<-granted
}

func (s *semaphore) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiters) == 0 {
		s.free++
		return
	}
	close(s.waiters[0].granted)
	s.waiters = s.waiters[1:]
}

var installed = map[binaries.Scale]func() (string, error){
	binaries.Real: sync.OnceValues(func() (string, error) { return install(binaries.Real) }),
	binaries.Fast: sync.OnceValues(func() (string, error) { return install(binaries.Fast) }),
}

// install makes a directory with the programs, and with the shell functions that several scripts share.
func install(scale binaries.Scale) (string, error) {
	bin := filepath.Join(runDir, fmt.Sprint("bin", scale))
	if err := binaries.Install(bin, scale); err != nil {
		return "", err
	}
	return bin, os.CopyFS(bin, os.DirFS("testdata/lib"))
}

func programs(t *testing.T, scale binaries.Scale) string {
	t.Helper()
	bin, err := installed[scale]()
	if err != nil {
		t.Fatal(err)
	}
	return bin
}

// A cluster is a directory of `dcctl local`. One test has it and its parent to itself.
type cluster struct{ localcluster.Cluster }

func clusterIn(name, bin string) *cluster {
	return &cluster{localcluster.Cluster{Bin: bin, Dir: filepath.Join(runDir, name, "c"), NewSession: true}}
}

// up starts three nodes with the real timeouts, for a test that is expected to take so long.
func up(t *testing.T, expected time.Duration) *cluster {
	t.Helper()
	c := newCluster(t, binaries.Real, expected)
	c.start(t)
	return c
}

// newCluster waits for a slot, and returns a cluster that has no nodes yet. It is removed when the test ends.
func newCluster(t *testing.T, scale binaries.Scale, expected time.Duration) *cluster {
	t.Helper()
	return anywhere.newCluster(t, scale, expected)
}

func (p place) newCluster(t *testing.T, scale binaries.Scale, expected time.Duration) *cluster {
	t.Helper()
	t.Attr(admit.WaitingAttr, "slot")
	c := clusterIn(fmt.Sprintf("%s/%d", p, serial.Add(1)), programs(t, scale))
	slots.acquire(expected)
	t.Cleanup(slots.release)
	admit.Cluster(t, filepath.Dir(c.Dir))
	begin := time.Now()
	evidence.Watch(t, filepath.Dir(c.Dir))
	t.Cleanup(func() {
		nodefiles.Check(t, c.Dir+"*/*")
		if err := c.down(func() { evidence.Keep(t) }); err != nil {
			t.Error(err)
		}
		t.Logf("took %v without the wait for a slot", time.Since(begin).Round(100*time.Millisecond))
	})
	evidence.Watch(t)
	if err := os.MkdirAll(filepath.Dir(c.Dir), 0o755); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *cluster) start(t *testing.T) {
	t.Helper()
	begin := time.Now()
	if err := c.Up(nodes); err != nil {
		t.Fatal(err)
	}
	// Node 1 leads every group at first. Scripts that ask for a leader and kill it must not meet the balancer.
	for end := time.Now().Add(time.Minute); !c.balanced(); time.Sleep(300 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the leaders are not spread over the nodes\n%s", c.Logs())
		}
	}
	t.Logf("three nodes up in %v", time.Since(begin).Round(time.Millisecond))
}

// balanced tells whether every group has a leader, and all nodes lead the same number.
func (c *cluster) balanced() bool {
	out, err := c.Dcctl("group", "ls", "--json")
	var list struct{ Groups []struct{ Leader string } }
	if err != nil || json.Unmarshal([]byte(out), &list) != nil {
		return false
	}
	leads := map[string]int{}
	for _, group := range list.Groups {
		leads[group.Leader]++
	}
	each := len(list.Groups) / nodes
	return maps.Equal(leads, map[string]int{"1": each, "2": each, "3": each})
}

// resume lets paused daemons go on: processes that wait for one cannot even be killed.
func (c *cluster) resume() {
	for n := 1; n <= nodes; n++ {
		_, _ = c.Dcctl("local", "resume", strconv.Itoa(n))
	}
}

// newSession gives a process its own session, as every daemon has. Linux shares the processors between sessions first
// (autogroups, see sched(7)), so it does not queue behind the compilers and tests that run beside this package.
func newSession() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }

// down stops the daemons and makes sure that nothing is left of them. If that fails, it calls failed while the logs
// still exist.
func (c *cluster) down(failed func()) error {
	var err error
	if exists(filepath.Join(c.Dir, "cluster.json")) {
		if out, failure := c.Dcctl("local", "down"); failure != nil {
			err = fmt.Errorf("dcctl local down: %w\n%s", failure, out)
			failed()
		}
	}
	if left := sweep(filepath.Dir(c.Dir), failed); len(left) > 0 {
		err = errors.Join(err, fmt.Errorf("left over after `dcctl local down`: %s", strings.Join(left, ", ")))
	}
	return err
}

// clearAway removes what runs that were killed have left.
func clearAway() {
	old, _ := filepath.Glob(filepath.Join(os.TempDir(), dirPrefix+"*"))
	for _, dir := range old {
		pid, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(dir), dirPrefix))
		if err != nil || exists(fmt.Sprintf("/proc/%d", pid)) {
			continue
		}
		sweep(dir, func() {})
	}
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// sweep kills the daemons that run on a directory, detaches the mounts below it and removes it. It tells what it found,
// and calls before ahead of each kill and detachment.
func sweep(dir string, before func()) (found []string) {
	procs, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range procs {
		cmdline, err := os.ReadFile(file)
		args := strings.Split(string(cmdline), "\x00")
		if err != nil || filepath.Base(args[0]) != "dcd" || !strings.Contains(string(cmdline), "\x00"+dir+"/") {
			continue
		}
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		found = append(found, fmt.Sprintf("process %d", pid))
		before()
		if p, err := os.FindProcess(pid); err == nil {
			_ = p.Kill()
		}
	}
	table, _ := os.ReadFile("/proc/self/mountinfo")
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) > 4 && strings.HasPrefix(fields[4], dir+"/") {
			found = append(found, "mount "+fields[4])
			before()
			_ = exec.Command("umount", "-l", fields[4]).Run()
			_ = exec.Command("fusermount3", "-uz", fields[4]).Run()
		}
	}
	_ = os.RemoveAll(dir)
	return found
}
