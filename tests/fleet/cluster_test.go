package fleet

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"google.golang.org/protobuf/encoding/protojson"

	"missingos/srv/dcpb"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
	"missingos/tests/need"
)

// firstProfilePort plus a node's number serves its metrics and profiles, in the fleet's network namespace.
const firstProfilePort = 20_000

type fleet struct {
	*daemons.Cluster
	size   int
	pids   map[int]int // by node, the daemon that is to be running, or 0
	rounds int         // of work
}

// newFleet starts the full members. DC_FLEET_BIN can name a directory with other programs than today's.
func newFleet(t *testing.T, size int) *fleet {
	if testing.Short() {
		t.Skip("it runs real daemons")
	}
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	if size <= members {
		t.Fatalf("a fleet needs more than its %d full members", members)
	}
	need.Program(t, "flock")
	f := &fleet{size: size, pids: map[int]int{}}
	f.Cluster = daemons.Config{
		Scale: binaries.Real, Bin: os.Getenv("DC_FLEET_BIN"), Nodes: members, Workers: size - members,
		Flags: func(node int) []string { return []string{fmt.Sprint("--metrics=127.0.0.1:", firstProfilePort+node)} },
	}.Start(t)
	f.notePIDs()
	return f
}

func (f *fleet) must(err error) {
	f.T.Helper()
	if err != nil {
		f.T.Fatal(err)
	}
}

func (f *fleet) sh(script string, args ...string) string {
	f.T.Helper()
	out, err := f.Sh(script, args...)
	f.must(err)
	return out
}

// dcctl prepares a command whose time grows with the fleet. It has no deadline but its own, for each node.
func (f *fleet) dcctl(args ...string) *exec.Cmd {
	return exec.Command(f.Program("dcctl"), append([]string{"--dir", f.stateDir(1)}, args...)...)
}

func (f *fleet) stateDir(node int) string { return daemons.StateDir(f.Dir, node) }

func (f *fleet) numbers() (all []int) {
	for node := range f.size {
		all = append(all, node+1)
	}
	return all
}

// names are those of all nodes, sorted as text.
func (f *fleet) names() (all []string) {
	for _, node := range f.numbers() {
		all = append(all, fmt.Sprint("n", node))
	}
	slices.Sort(all)
	return all
}

// logged counts a text in the logs of all daemons.
func (f *fleet) logged(text string) (times int) {
	for _, node := range f.numbers() {
		times += strings.Count(f.Log(node), text)
	}
	return times
}

// notePIDs follows each start or stop that the test itself has caused.
func (f *fleet) notePIDs() {
	for _, node := range f.numbers() {
		f.pids[node] = f.PID(node)
	}
}

// step prints what do has cost, and ends the test if a daemon has exited by itself.
func (f *fleet) step(name string, do func()) {
	f.T.Helper()
	before, began := f.usage(), time.Now()
	do()
	took := time.Since(began)
	var seconds [2]float64 // of members, and of workers
	for pid, now := range f.usage() {
		seconds[now.role] += now.seconds - before[pid].seconds
	}
	f.T.Logf("%-24s %6.1f s; processor: members %5.1f s, workers %5.1f s", name, took.Seconds(), seconds[0], seconds[1])
	for _, node := range f.numbers() {
		if f.PID(node) != f.pids[node] {
			log := f.Log(node)
			f.T.Fatalf("the daemon of n%d has exited:\n%s", node, log[max(0, len(log)-4000):])
		}
	}
}

// A use is the processor time of a daemon, and of the children that it has reaped.
type use struct {
	role    int // 0 for a member, and 1 for a worker
	seconds float64
}

// usage is by pid, which a daemon keeps in a planned restart.
func (f *fleet) usage() map[int]use {
	const ticksPerSecond = 100
	all := map[int]use{}
	for node, pid := range f.pids {
		p, err := procfs.NewProc(pid)
		if err != nil {
			continue // it does not run
		}
		if st, err := p.Stat(); err == nil {
			all[pid] = use{min(1, (node-1)/members), st.CPUTime() + float64(st.CUTime+st.CSTime)/ticksPerSecond}
		}
	}
	return all
}

// awaitAll waits until the leader of meta has heard from every node since a moment, and all groups are whole.
func (f *fleet) awaitAll(since time.Time) {
	f.Await("all nodes", func() error {
		st := &dcpb.AdminStatusReply{}
		out, err := f.Dcctl(1, "status", "--json")
		if protojson.Unmarshal([]byte(out), st) != nil || st.Stale {
			return fmt.Errorf("there is no status: %v", err)
		}
		up := slices.DeleteFunc(st.Nodes, func(n *dcpb.AdminNode) bool {
			return n.State != "up" || n.SeenMs < since.UnixMilli()
		})
		if len(up) < f.size {
			return fmt.Errorf("%d of %d are up", len(up), f.size)
		}
		return nil
	})
	f.AwaitWhole()
}

// stopAll stops the daemons, which must leave no process, mount or cgroup.
func (f *fleet) stopAll() {
	if len(f.processes()) < f.size || len(f.mounts()) < f.size || len(f.cgroups()) == 0 {
		f.T.Error("the search for what is left does not find the processes, mounts and cgroups of running daemons")
	}
	f.Stop(f.numbers()[members:]...)
	f.Stop(f.numbers()[:members]...)
	f.notePIDs()
	f.Await("the end of all that the daemons have made", func() error {
		if left := slices.Concat(f.processes(), f.mounts(), f.cgroups()); len(left) > 0 {
			return fmt.Errorf("%d things are left, such as %q", len(left), left[:min(len(left), 10)])
		}
		return nil
	})
}

// processes lists those in the fleet's network namespace, but for the one that holds it.
func (f *fleet) processes() (found []string) {
	holder := "/proc/" + f.Nets[0].PID
	namespace, err := os.Readlink(holder + "/ns/net")
	f.must(err)
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range all {
		if own, _ := os.Readlink(process + "/ns/net"); own == namespace && process != holder {
			args, _ := os.ReadFile(process + "/cmdline") // it may have exited
			found = append(found, process+" "+string(args))
		}
	}
	return found
}

// mounts lists those in the fleet's directory, but for the disks, which are the test's.
func (f *fleet) mounts() (found []string) {
	all, err := procfs.GetMounts()
	f.must(err)
	for _, m := range all {
		if strings.HasPrefix(m.MountPoint, f.Dir+"/") && filepath.Base(m.MountPoint) != "disk" {
			found = append(found, m.MountPoint)
		}
	}
	return found
}

// cgroups lists those of the nodes, which are named after their directories, in all hierarchies.
func (f *fleet) cgroups() (found []string) {
	names := map[string]bool{}
	for _, node := range f.numbers() {
		sum := sha256.Sum256([]byte(f.stateDir(node) + "/tasks"))
		names[fmt.Sprintf("%x", sum[:6])] = true
	}
	_ = filepath.WalkDir("/sys/fs/cgroup", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && names[entry.Name()] {
			found = append(found, path)
		}
		return nil // cgroups come and go
	})
	return found
}
