// Package admit keeps tests from starting a further cluster while the machine is overloaded. Daemons that wait too long
// for a processor miss their own timeouts, and then fail a test that has caused no fault.
//
// All test processes of a user share two file locks. The test that is next holds "queue" while it watches the load, and
// each test with a cluster has a shared lock on "running".
package admit

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"
)

// These attributes of a test (testing.T.Attr) tell tests/internal/timed how long it waited, and what its processes are.
const (
	WaitingAttr = "waiting"
	ClusterAttr = "cluster"
)

const (
	// maxLoad is the number of runnable threads for each processor above which the machine is overloaded.
	maxLoad = 5
	// Threads wake in bursts, so a machine that is idle for this share of the time is not overloaded either.
	minIdle = 0.1
	// The load is the mean of a second's samples. The kernel's own average takes a minute to follow a change.
	samples = 20
	// maxWait lets the tests go on, slowly, when other programs cause the load.
	maxWait = 2 * time.Minute

	// admittedEnv is set for tests that must not wait: their parent process has, or `make stress` wants the load.
	admittedEnv = "DC_TEST_ADMITTED"
)

// Cluster waits until the machine has room for a cluster below dir, which counts as running until the test ends.
func Cluster(t *testing.T, dir string) {
	t.Helper()
	if os.Getenv(admittedEnv) == "" {
		t.Attr(WaitingAttr, "load")
		wait(t, filepath.Join(os.TempDir(), fmt.Sprint("dc-tests-", os.Geteuid())), overloaded)
	}
	t.Attr(ClusterAttr, dir)
}

// Child is Cluster for a test that runs again as cmd, and starts its cluster there.
func Child(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	variable := admittedEnv + "=" + t.Name()
	cmd.Env = append(cmd.Environ(), variable+"/")
	Cluster(t, variable)
}

// inTurn keeps the tests of one process in order. Among many waiters, flock can starve one.
var inTurn sync.Mutex

func wait(t *testing.T, locks string, overloaded func() bool) {
	t.Helper()
	if err := os.MkdirAll(locks, 0o700); err != nil {
		t.Fatal(err)
	}
	queue, running := openLock(t, locks+"/queue"), openLock(t, locks+"/running")
	inTurn.Lock()
	defer inTurn.Unlock()
	flock(t, queue, syscall.LOCK_EX)
	defer flock(t, queue, syscall.LOCK_UN)
	for began := time.Now(); time.Since(began) < maxWait; {
		alone := flock(t, running, syscall.LOCK_EX|syscall.LOCK_NB)
		if alone || !overloaded() {
			break
		}
	}
	flock(t, running, syscall.LOCK_SH)
}

func openLock(t *testing.T, path string) *os.File {
	f, err := os.OpenFile(path, os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// flock tells whether it has got the lock.
func flock(t *testing.T, f *os.File, how int) bool {
	err := syscall.Flock(int(f.Fd()), how)
	if err != nil && err != syscall.EWOULDBLOCK {
		t.Fatalf("lock %s: %v", f.Name(), err)
	}
	return err == nil
}

// overloaded watches the whole machine for a second, also if this process may use only some of its processors.
func overloaded() bool {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return false
	}
	var stats [samples]procfs.Stat
	runnable := 0
	for i := range stats {
		time.Sleep(time.Second / samples)
		if stats[i], err = proc.Stat(); err != nil {
			return false
		}
		runnable += int(stats[i].ProcessesRunning) - 1 // without this thread
	}
	first, last := stats[0], stats[samples-1]
	idle := (last.CPUTotal.Idle - first.CPUTotal.Idle) / float64(len(last.CPU))
	return idle < minIdle && runnable > samples*maxLoad*len(last.CPU)
}
