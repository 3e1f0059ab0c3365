package survive

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"missingos/srv/dcpb"
	"missingos/tests/internal/netns"
)

const (
	nodes = 3
	// waitTimeout is how long anything may take that must happen. It is no measure of speed.
	waitTimeout = 4 * time.Minute
)

// A cluster is three daemons, each with a network namespace and a disk of its own. Clients run at the bridge.
type cluster struct {
	t        *testing.T
	dir, bin string
	nets     []netns.Namespace // by node; the first has the bridge
	daemons  [nodes + 1]*exec.Cmd
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func startCluster(t *testing.T) *cluster {
	dir, err := os.MkdirTemp("", "dc-survive-")
	must(t, err)
	must(t, os.Chmod(dir, 0o755))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("the logs are left in", dir)
		} else {
			must(t, os.RemoveAll(dir))
		}
	})
	c := &cluster{t: t, dir: dir, bin: os.Getenv("DC_SURVIVE_BIN"), nets: netns.Bridge(t, nodes)}
	if c.bin == "" {
		c.bin = dir
		build := exec.Command("go", "build", "-ldflags=-w", "-o", dir+"/", "./cmd/...")
		build.Dir = "../.."
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("go build: %v\n%s", err, out)
		}
	}
	for node := 1; node <= nodes; node++ {
		c.add(node)
	}
	c.awaitWhole()
	return c
}

func (c *cluster) path(node int, names ...string) string {
	return filepath.Join(c.dir, fmt.Sprint("n", node), filepath.Join(names...))
}

func (c *cluster) add(node int) {
	must(c.t, os.MkdirAll(c.path(node, "dc"), 0o755))
	must(c.t, os.Mkdir(c.path(node, "disk"), 0o755))
	must(c.t, syscall.Mount("disk", c.path(node, "disk"), "tmpfs", 0, "size=2g,mode=755"))
	c.t.Cleanup(func() {
		c.signal(node, syscall.SIGCONT)
		c.stop(node, syscall.SIGINT) // which ends its tasks too
		_ = syscall.Unmount(c.path(node, "dc"), syscall.MNT_DETACH)
		_ = syscall.Unmount(c.path(node, "disk"), syscall.MNT_DETACH)
	})
	create := "init"
	if node > 1 {
		c.await("a join token", func() error {
			token, err := c.dcctl(1, "node", "token")
			create = "join --token " + strings.TrimSpace(token)
			return err
		})
	}
	c.nets[node].Sh("%s/dcd %s --dir %s --listen %s:7770 --name n%d --mount %s",
		c.bin, create, c.path(node, "disk", "state"), netns.Address(node), node, c.path(node, "dc"))
	c.start(node)
}

// start runs a node's daemon unless it runs, as a service manager would. It does not wait for it.
func (c *cluster) start(node int) {
	if d := c.daemons[node]; d != nil && !exited(d) {
		return
	}
	c.stop(node, syscall.SIGKILL)
	log, err := os.OpenFile(c.path(node, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	must(c.t, err)
	defer log.Close()
	daemon := c.nets[node].Command(c.bin+"/dcd", "run", "--dir", c.path(node, "disk", "state"))
	daemon.Stderr = log
	must(c.t, daemon.Start())
	c.daemons[node] = daemon
}

func exited(daemon *exec.Cmd) bool {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", daemon.Process.Pid))
	return strings.Contains(string(status), "(zombie)")
}

func (c *cluster) signal(node int, sig syscall.Signal) {
	if d := c.daemons[node]; d != nil {
		_ = d.Process.Signal(sig) // it may have exited
	}
}

// stop signals a node's daemon and waits until it has exited.
func (c *cluster) stop(node int, sig syscall.Signal) {
	d := c.daemons[node]
	if d == nil {
		return
	}
	c.signal(node, sig)
	overdue := time.AfterFunc(waitTimeout, func() { _ = d.Process.Kill() })
	if _ = d.Wait(); !overdue.Stop() {
		c.t.Errorf("n%d has not exited after %v", node, sig)
	}
	c.daemons[node] = nil
}

// cut makes packets between a node and the other nodes vanish, or arrive again. Clients still reach it.
func (c *cluster) cut(node int, cut bool) {
	script := "ip neighbour del %s dev eth0"
	if cut {
		script = "ip neighbour replace %s dev eth0 lladdr 02:00:00:00:00:ff nud permanent"
	}
	for other := 1; other <= nodes; other++ {
		if other != node {
			c.nets[node].Sh(script, netns.Address(other))
			c.nets[other].Sh(script, netns.Address(node))
		}
	}
}

// fill takes all but so many bytes of a node's disk, until the function that it returns is called.
func (c *cluster) fill(node int, leave int64) (free func()) {
	filler, err := os.Create(c.path(node, "disk", "filler"))
	must(c.t, err)
	defer filler.Close()
	for size := int64(0); ; {
		var st syscall.Statfs_t
		must(c.t, syscall.Statfs(filler.Name(), &st))
		more := min(int64(st.Bavail)*st.Bsize-leave, 256<<20)
		if more <= 0 || syscall.Fallocate(int(filler.Fd()), 0, size, more) != nil {
			return func() { must(c.t, os.Remove(filler.Name())) }
		}
		size += more
	}
}

func (c *cluster) run(name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.WaitDelay = "/", time.Second
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s: %w: %s%s", filepath.Base(name), err, out, exit.Stderr)
	}
	return string(out), err
}

func (c *cluster) dcctl(node int, args ...string) (string, error) {
	return c.run(c.bin+"/dcctl", append([]string{"--dir", c.path(node, "disk", "state")}, args...)...)
}

// sh runs a script in the mount of node 1. The test's own process never opens a file of a daemon that it may pause.
func (c *cluster) sh(script string, args ...string) (string, error) {
	return c.run("bash", append([]string{"-ec", "cd " + c.path(1, "dc") + "; " + script, "bash"}, args...)...)
}

// await repeats try until it succeeds, and meanwhile starts daemons that have exited.
func (c *cluster) await(what string, try func() error) {
	c.t.Helper()
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(100 * time.Millisecond) {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("waited %v for %s: %v", waitTimeout, what, err)
		}
		for node, d := range c.daemons {
			if d != nil {
				c.start(node)
			}
		}
	}
}

// awaitWhole waits until every node sees a leader and three voters in each group.
func (c *cluster) awaitWhole() {
	for node := 1; node <= nodes; node++ {
		c.await("the cluster", func() error {
			out, err := c.dcctl(node, "status", "--json")
			st := &dcpb.AdminStatusReply{}
			if protojson.Unmarshal([]byte(out), st) != nil || st.Stale || len(st.Groups) == 0 {
				return fmt.Errorf("n%d has no status: %v", node, err)
			}
			for _, g := range st.Groups {
				if g.Leader == 0 || g.Change != "" || len(g.Replicas) != nodes {
					return fmt.Errorf("n%d sees %v", node, g)
				}
			}
			return nil
		})
	}
}
