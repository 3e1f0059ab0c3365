// Package daemons runs real daemons for a test, each with a network namespace and a disk of its own, and causes
// faults among them. It needs root. A cluster with workers shares one namespace, so it has no faults of the network.
//
// The test's process must have no file of the mounts open. A child that it starts closes such files, and would wait for
// a daemon that is paused.
package daemons

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"missingos/srv/dcpb"
	"missingos/tests/internal/admit"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
	"missingos/tests/internal/netns"
	"missingos/tests/need"
)

const (
	// Nodes is the usual number of nodes, which count from 1. Node 0 is made by [Cluster.Restore].
	Nodes = 3
	// WaitTimeout is how long anything may take that must happen. It is no measure of speed.
	WaitTimeout = 4 * time.Minute

	port      = 7770
	diskBytes = 2 << 30
	// reserve is the default for such a disk. It is given, so that it does not shrink with the disk.
	reserve = "512M"
	// workerReserve keeps the ballast small, which takes memory here.
	workerReserve = "3M"
)

// A Cluster is the daemons of one test. Only Run, Dcctl and Sh may be called concurrently with other methods.
type Cluster struct {
	T    *testing.T
	Dir  string            // stays after a failure, with the daemons' logs
	Nets []netns.Namespace // by node; the first has the bridge

	bin      string
	scale    binaries.Scale
	flags    func(node int) []string
	replicas int         // of each group
	workers  int         // their numbers follow those of the full members
	daemons  []*exec.Cmd // by node
}

// A Config describes a cluster. Only Scale must be set.
type Config struct {
	Scale    binaries.Scale
	Bin      string                  // the directory of the programs; by default they are built
	Nodes    int                     // [Nodes] by default
	Replicas int                     // of each group; 3 by default
	Flags    func(node int) []string // further ones for `dcd run`
	Workers  int                     // that [Cluster.JoinWorkers] adds; with any, all nodes listen on loopback
}

// Start starts a cluster that is gone after the test. It runs the programs in bin, or builds them if that is empty.
func Start(t *testing.T, scale binaries.Scale, bin string) *Cluster {
	return Config{Scale: scale, Bin: bin}.Start(t)
}

// Start starts a cluster that is gone after the test.
func (cfg Config) Start(t *testing.T) *Cluster {
	need.Program(t, "ip", "nsenter", "nft")
	var nets []netns.Namespace
	if members := cmp.Or(cfg.Nodes, Nodes); cfg.Workers == 0 {
		nets = netns.Bridge(t, members)
	} else {
		nets = slices.Repeat(netns.Bridge(t, 0), 1+members+cfg.Workers)
	}
	c := &Cluster{
		T: t, Nets: nets, bin: cfg.Bin, scale: cfg.Scale, flags: cfg.Flags, replicas: cmp.Or(cfg.Replicas, 3),
		workers: cfg.Workers, daemons: make([]*exec.Cmd, len(nets)),
	}
	dir, err := os.MkdirTemp("", "dc-daemons-")
	c.must(err)
	c.must(os.Chmod(dir, 0o755))
	c.Dir = dir
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("the logs are left in", dir)
			dir = filepath.Join(dir, "bin")
		}
		c.must(os.RemoveAll(dir))
	})
	if c.bin == "" {
		c.bin = filepath.Join(dir, "bin")
		c.must(binaries.Install(c.bin, c.scale))
	}
	admit.Cluster(t, dir)
	evidence.Watch(t, dir)
	c.add(1, "init")
	for node := 2; node <= c.Size(); node++ {
		var token string
		c.Await("a join token", func() (err error) {
			token, err = c.Dcctl(1, "node", "token")
			return err
		})
		c.add(node, "join --token "+strings.TrimSpace(token))
	}
	if cfg.Replicas != 0 {
		c.Await("dcctl group replicas", func() error {
			_, err := c.Dcctl(1, "group", "replicas", fmt.Sprint(cfg.Replicas))
			return err
		})
	}
	c.AwaitWhole()
	return c
}

// Size returns the number of full members.
func (c *Cluster) Size() int { return len(c.Nets) - 1 - c.workers }

func (c *Cluster) must(err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

// Mount returns where a node of the cluster in dir is mounted.
func Mount(dir string, node int) string { return filepath.Join(dir, fmt.Sprint("n", node), "dc") }

// StateDir returns the directory of a node of the cluster in dir.
func StateDir(dir string, node int) string {
	return filepath.Join(dir, fmt.Sprint("n", node), "disk", "state")
}

func (c *Cluster) path(node int, names ...string) string {
	return filepath.Join(c.Dir, fmt.Sprint("n", node), filepath.Join(names...))
}

// add makes a node with a command of dcd, and starts it.
func (c *Cluster) add(node int, command string) {
	c.addMachine(node)
	c.must(c.makeNode(node, command))
	c.start(node)
}

// addMachine gives a node its disk, and sees to it that its daemon stops after the test.
func (c *Cluster) addMachine(node int) {
	mount := Mount(c.Dir, node)
	c.must(os.MkdirAll(mount, 0o755))
	c.must(os.Mkdir(c.path(node, "disk"), 0o755))
	c.must(syscall.Mount("disk", c.path(node, "disk"), "tmpfs", 0, fmt.Sprint("mode=755,size=", diskBytes)))
	c.T.Cleanup(func() {
		c.signal(node, syscall.SIGCONT)
		c.stop(node, syscall.SIGINT) // which ends its tasks too
		_ = syscall.Unmount(mount, syscall.MNT_DETACH)
		_ = syscall.Unmount(c.path(node, "disk"), syscall.MNT_DETACH)
	})
	evidence.Watch(c.T)
}

// makeNode runs a command of dcd that fills a node's directory. It may be called concurrently.
func (c *Cluster) makeNode(node int, command string) error {
	address := fmt.Sprint(netns.Address(node), ":", port)
	if c.workers > 0 {
		address = fmt.Sprint("127.0.0.1:", port+node)
	}
	script := fmt.Sprintf("%s/dcd %s --dir %s --listen %s --name n%d --mount %s",
		c.bin, command, StateDir(c.Dir, node), address, node, Mount(c.Dir, node))
	if out, err := c.Nets[node].Command("sh", "-c", script).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return nil
}

// Restore stops all daemons, and makes node 0, a cluster of its own, from a backup. It does not wait for the mount.
func (c *Cluster) Restore(backup string) {
	for node := 1; node <= c.Size(); node++ {
		c.stop(node, syscall.SIGKILL)
	}
	c.add(0, "restore --from "+backup)
}

// start runs a node's daemon unless it runs, as a service manager would. It does not wait for it.
func (c *Cluster) start(node int) {
	if d := c.daemons[node]; d != nil && !exited(d) {
		return
	}
	c.stop(node, syscall.SIGKILL)
	log, err := os.OpenFile(c.path(node, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	c.must(err)
	defer log.Close()
	free := reserve
	if node > c.Size() {
		free = workerReserve
	}
	daemon := c.Nets[node].Command(c.bin+"/dcd", "run", "--reserve", free, "--dir", StateDir(c.Dir, node))
	if c.flags != nil {
		daemon.Args = append(daemon.Args, c.flags(node)...)
	}
	daemon.Stderr = log
	c.must(daemon.Start())
	c.daemons[node] = daemon
}

// Log returns all that a node's daemons have printed.
func (c *Cluster) Log(node int) string {
	log, _ := os.ReadFile(c.path(node, "log")) // the node may not exist
	return string(log)
}

func exited(daemon *exec.Cmd) bool {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", daemon.Process.Pid))
	return strings.Contains(string(status), "(zombie)")
}

func (c *Cluster) signal(node int, sig syscall.Signal) {
	if d := c.daemons[node]; d != nil {
		_ = d.Process.Signal(sig) // it may have exited
	}
}

// stop signals a node's daemon and waits until it has exited.
func (c *Cluster) stop(node int, sig syscall.Signal) {
	d := c.daemons[node]
	if d == nil {
		return
	}
	c.signal(node, sig)
	overdue := time.AfterFunc(WaitTimeout, func() {
		evidence.Keep(c.T)
		_ = d.Process.Kill()
	})
	if _ = d.Wait(); !overdue.Stop() {
		c.T.Errorf("n%d has not exited after %v", node, sig)
	}
	c.daemons[node] = nil
}

// Run runs a program and returns its standard output.
func (c *Cluster) Run(name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), WaitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.WaitDelay = "/", time.Second
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s: %w: %s%s", filepath.Base(name), err, out, exit.Stderr)
	}
	return string(out), err
}

// Program returns the path of one of the cluster's programs.
func (c *Cluster) Program(name string) string { return filepath.Join(c.bin, name) }

// RestartEach stops and starts one daemon after the other, as a service manager does, and waits for each to be back.
func (c *Cluster) RestartEach() {
	for node := 1; node <= c.Size(); node++ {
		c.stop(node, syscall.SIGTERM)
		c.start(node)
		c.AwaitWhole()
	}
}

// Dcctl runs dcctl on a node.
func (c *Cluster) Dcctl(node int, args ...string) (string, error) {
	return c.Run(c.bin+"/dcctl", append([]string{"--dir", c.path(node, "disk", "state")}, args...)...)
}

// Sh runs a script in the mount of node 1.
func (c *Cluster) Sh(script string, args ...string) (string, error) {
	return c.Run("bash", append([]string{"-ec", "cd " + Mount(c.Dir, 1) + "; " + script, "bash"}, args...)...)
}

// Await repeats try until it succeeds, and meanwhile starts daemons that have exited.
func (c *Cluster) Await(what string, try func() error) {
	c.T.Helper()
	pause := 100 * time.Millisecond
	for deadline := time.Now().Add(WaitTimeout); ; time.Sleep(pause) {
		pause = min(pause+pause/8, 500*time.Millisecond) // most attempts run a program
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.T.Fatalf("waited %v for %s: %v", WaitTimeout, what, err)
		}
		for node, d := range c.daemons {
			if d != nil {
				c.start(node)
			}
		}
	}
}

// AwaitWhole waits until every node sees a leader and all voters in each group. It returns the groups.
func (c *Cluster) AwaitWhole() []*dcpb.AdminGroup {
	st := &dcpb.AdminStatusReply{}
	for node := 1; node <= c.Size(); node++ {
		c.Await("the cluster", func() error {
			out, err := c.Dcctl(node, "status", "--json")
			if protojson.Unmarshal([]byte(out), st) != nil || st.Stale || len(st.Groups) == 0 {
				return fmt.Errorf("n%d has no status: %v", node, err)
			}
			for _, g := range st.Groups {
				if g.Leader == 0 || g.Change != "" || len(g.Replicas) != max(c.replicas, int(g.Want)) {
					return fmt.Errorf("n%d sees %v", node, g)
				}
			}
			return nil
		})
	}
	return st.Groups
}
