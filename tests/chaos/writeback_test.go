package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/crashtest"
	"missingos/tests/internal/unpolled"
)

func TestEverySyncedWriteSurvivesWithWriteBack(t *testing.T) {
	if !inSeededProcess(t, 0) {
		return
	}
	c := newCluster(t)
	c.useWriteBack(t)
	for n := 1; n <= nodes; n++ { // in a directory that all use, few changes are deferred
		must(t, os.Mkdir(fmt.Sprint(c.Mount(n), "/data/chaos/n", n), 0o755))
	}
	writeAmongFaults(t, c, []string{"data"}, time.Minute)
	c.checkData(t)
}

func TestPowerCutsWithWriteBack(t *testing.T) {
	if !inOwnMounts(t) {
		return
	}
	c, m := newClusterOnDisks(t, nodes)
	c.useWriteBack(t)
	writeAmongPowerCuts(t, c, m, 4)
	c.inOneAndThreeGroups(t, 2, func(int) {
		loads := []*load{c.newLoad(t, 1), c.newLoad(t, 2), c.newLoad(t, 3)}
		start(t, loads...)
		c.cutPower(t, m, func() {
			for _, l := range loads {
				_ = l.stop() // its mount is gone
			}
		})
		c.healed(t, []string{"data"})
		for _, l := range loads {
			l.check(t, next(l.node), l.Synced())
		}
	})
}

func TestAKilledHolderLeavesAPrefix(t *testing.T) {
	if !inSeededProcess(t, 0) {
		return
	}
	c := newCluster(t)
	c.useWriteBack(t)
	c.inOneAndThreeGroups(t, 2, func(round int) {
		holder := c.leader(t)
		if round%2 == 1 {
			holder = next(holder)
		}
		l := c.newLoad(t, holder)
		start(t, l)
		c.signal(t, holder, unix.SIGKILL)
		_ = l.stop() // its mount is gone
		kept := l.check(t, next(holder), l.Synced())
		c.run(t, "local", "up")
		l.check(t, holder, kept)
	})
}

func TestAHolderOutlastsItsLeader(t *testing.T) {
	if !inSeededProcess(t, 0) {
		return
	}
	c := newCluster(t)
	c.useWriteBack(t)
	c.inOneAndThreeGroups(t, 2, func(round int) {
		leader := c.leader(t)
		l, pid := c.newLoad(t, next(leader)), c.pid(t, leader)
		start(t, l)
		c.signal(t, leader, []unix.Signal{unix.SIGKILL, unix.SIGSTOP}[round%2])
		_, err := os.ReadDir(c.Mount(next(l.node)) + l.dir) // the next leader's first task is a recall
		must(t, err)
		l.await(t, l.Done()+100)
		must(t, l.stop())
		l.check(t, next(l.node), l.Done())
		_ = unix.Kill(pid, unix.SIGCONT) // if it was not killed
		c.run(t, "local", "up")
	})
}

// The program goes on after the pause. Its later changes must not take effect if earlier ones were lost.
func TestAPausedHolderLeavesAPrefix(t *testing.T) {
	if !inSeededProcess(t, 0) {
		return
	}
	c := newCluster(t)
	c.useWriteBack(t)
	c.inOneAndThreeGroups(t, 2, func(round int) {
		l := c.newLoad(t, round+1)
		start(t, l)
		c.signal(t, l.node, unix.SIGSTOP)
		l.check(t, next(l.node), l.Synced())
		c.signal(t, l.node, unix.SIGCONT)
		l.await(t, l.Done()+100)
		stopped, synced := l.stop(), crashtest.Sync(c.Mount(l.node)+l.dir)
		t.Logf("the changes ended with %v, and fsync with %v", stopped, synced)
		least := l.Synced()
		if stopped == nil && synced == nil {
			least = l.Done()
		}
		l.check(t, l.node, l.check(t, next(l.node), least))
	})
}

func TestACleanShutdownLosesNoDeferredChange(t *testing.T) {
	if !inSeededProcess(t, 0) {
		return
	}
	c := newCluster(t)
	c.useWriteBack(t)
	c.inOneAndThreeGroups(t, 3, func(round int) {
		holder := c.leader(t)
		if round > 0 {
			holder = next(holder)
		}
		l := c.newLoad(t, holder)
		start(t, l)
		if round < 2 {
			c.run(t, "local", "stop", strconv.Itoa(holder))
		} else {
			c.run(t, "local", "down")
		}
		_ = l.stop() // its mount is gone
		c.run(t, "local", "up")
		least := l.Done()
		// When all nodes stop at once, the majority can be gone before the last batch. The node must then say so.
		if round == 2 && len(crashtest.Count(t, c.Mount(holder)+"/data").Failed) > 0 {
			least = l.Synced()
		}
		l.check(t, next(holder), least)
	})
}

// useWriteBack makes data/chaos with write-back. The test fails unless a node is seen to use it.
func (c *cluster) useWriteBack(t *testing.T) {
	prepare(t, c, []string{"data"})
	crashtest.SetWriteBack(t, c.Mount(1)+"/data/chaos", "on")
	c.writeBack = true
	t.Cleanup(func() {
		if t.Logf("a daemon answered up to %d changes from memory", c.deferred); c.deferred == 0 {
			t.Error("write-back was not in use")
		}
	})
}

// countDeferred is called before a fault, while all nodes are up, because a daemon's counters end with it. It also
// acknowledges the losses of earlier faults, so that the writers go on.
func (c *cluster) countDeferred(t *testing.T) {
	for n := 1; c.writeBack && n <= nodes; n++ {
		counters := crashtest.Count(t, c.Mount(n)+"/data")
		if c.deferred = max(c.deferred, counters.Changes); slices.Contains(counters.Failed, "data/chaos") {
			err := unpolled.WriteFile(c.Mount(n)+"/data/chaos/.dc/ctl", []byte("writeback on\n"), 0)
			t.Logf("n%d acknowledges a loss: %v", n, err)
		}
	}
}

// inOneAndThreeGroups runs some rounds, spreads the files, runs them again, and checks the metadata and the blocks.
func (c *cluster) inOneAndThreeGroups(t *testing.T, rounds int, do func(round int)) {
	for i := range 2 * rounds {
		if i == rounds {
			c.awaitAllUp(t)
			c.run(t, "data", "spread", "--groups", "3", "--dirs", "all")
		}
		do(i % rounds)
	}
	c.checkData(t)
}

// awaitAllUp waits until meta has heard from every node. One that was paused counts as down until its next heartbeat.
func (c *cluster) awaitAllUp(t *testing.T) {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		type node struct{ State string }
		var status struct{ Nodes []node }
		out, _ := c.Dcctl("status", "--json")
		_ = json.NewDecoder(strings.NewReader(out)).Decode(&status) // a warning may follow; it is asked again
		if slices.Equal(status.Nodes, slices.Repeat([]node{{"up"}}, nodes)) {
			return
		}
	}
	t.Fatalf("a node stays down\n%s", c.state())
}

// checkData waits for a clean check. A block that was written while a node was down has two copies until its repair.
func (c *cluster) checkData(t *testing.T) {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(time.Second) {
		if _, err := c.Dcctl("data", "check"); err == nil {
			return
		}
	}
	c.run(t, "data", "check")
}

func (c *cluster) run(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.Dcctl(args...)
	if err != nil {
		t.Fatalf("dcctl %v: %v\n%s\n%s", args, err, out, c.state())
	}
	return out
}

// signal starts no process, which would flush the test's open files when it closes them.
func (c *cluster) signal(t *testing.T, node int, signal unix.Signal) {
	p, err := os.FindProcess(c.pid(t, node))
	must(t, err)
	must(t, p.Signal(signal))
	t.Cleanup(func() { _ = p.Signal(unix.SIGCONT) })
}

// leader returns the node that leads data/0.
func (c *cluster) leader(t *testing.T) int {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		var status struct {
			Groups []struct{ Name, Leader string }
		}
		out, _ := c.Dcctl("status", "--json")
		_ = json.NewDecoder(strings.NewReader(out)).Decode(&status) // a warning may follow; it is asked again
		for _, g := range status.Groups {
			if n, _ := strconv.Atoi(g.Leader); g.Name == "data/0" && n > 0 {
				return n
			}
		}
	}
	t.Fatalf("data/0 has no leader\n%s", c.state())
	return 0
}

func next(node int) int { return node%nodes + 1 }

// A load is a workload in a directory of its own on one node.
type load struct {
	*crashtest.Workload
	c     *cluster
	node  int
	dir   string // below the mount
	ended chan struct{}
	stop  func() error // returns the error of the step that failed, if any
}

func (c *cluster) newLoad(t *testing.T, node int) *load {
	seed := random.Uint64()
	l := &load{Workload: crashtest.New(seed, 10_000), c: c, node: node, dir: fmt.Sprint("/data/chaos/", seed)}
	crashtest.Prepare(t, c.Mount(node)+l.dir)
	return l
}

// start starts loads, and returns at a random moment when each has used write-back.
func start(t *testing.T, loads ...*load) {
	var checks []func()
	for _, l := range loads {
		dir := l.c.Mount(l.node) + l.dir
		checks = append(checks, crashtest.WantWriteBack(t, dir))
		ctx, cancel := context.WithCancel(t.Context())
		var err error
		l.ended, l.stop = make(chan struct{}), func() error { cancel(); <-l.ended; return err }
		go func() { defer close(l.ended); err = l.Run(ctx, dir) }()
		t.Cleanup(func() { _ = l.stop() })
	}
	for i, l := range loads {
		if steps := 200 + random.IntN(400); !l.await(t, steps) {
			t.Fatalf("before any fault: %v", l.stop())
		}
		checks[i]()
		l.c.countDeferred(t)
	}
}

// await waits until a number of steps are done, and returns false if the load ends before.
func (l *load) await(t *testing.T, steps int) bool {
	for deadline := time.After(2 * time.Minute); l.Done() < steps; {
		select {
		case <-l.ended:
			return false
		case <-deadline:
			t.Fatalf("the load hangs after %d steps", l.Done())
		case <-time.After(time.Millisecond):
		}
	}
	return true
}

// check wants a node's first look to show a prefix of at least some steps, and returns its length.
func (l *load) check(t *testing.T, node, least int) int {
	t.Helper()
	began := time.Now()
	kept, err := l.Check(l.c.Mount(node)+l.dir, least)
	for errors.Is(err, unix.EIO) && time.Since(began) < time.Minute { // a busy machine may need several elections
		t.Log(err)
		time.Sleep(time.Second)
		kept, err = l.Check(l.c.Mount(node)+l.dir, least)
	}
	must(t, err)
	t.Logf("n%d made %d steps and synced %d; n%d read %d in %v", l.node, l.Done(), l.Synced(), node, kept,
		time.Since(began).Round(time.Millisecond))
	return kept
}
