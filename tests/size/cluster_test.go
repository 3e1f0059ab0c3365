package size

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
	"missingos/tests/internal/netns"
)

const (
	maxNodes = 5
	copies   = 3
	// waitTimeout is how long anything may take that must happen. It is no measure of speed.
	waitTimeout = 2 * time.Hour
)

// A cluster is unlike that of tests/internal/daemons in that its nodes come and go, and are on a real disk.
type cluster struct {
	t         *testing.T
	ctx       context.Context // ends at Ctrl-C, so that the data is removed then too
	dir       string
	diskBytes int
	nets      []netns.Namespace
	daemons   map[int]*exec.Cmd
}

func newCluster(t *testing.T, diskBytes int) *cluster {
	ctx, stop := signal.NotifyContext(t.Context(), syscall.SIGINT, syscall.SIGTERM)
	t.Cleanup(stop)
	c := &cluster{t: t, ctx: ctx, diskBytes: diskBytes, nets: netns.Bridge(t, maxNodes), daemons: map[int]*exec.Cmd{}}
	dir, err := os.MkdirTemp("", "dc-size-")
	c.must(err)
	c.dir = dir
	t.Log("the daemons' logs are in", dir, "and stay after a failure")
	t.Cleanup(func() {
		if t.Failed() {
			dir = filepath.Join(dir, "bin")
		}
		c.must(os.RemoveAll(dir))
	})
	c.must(binaries.Install(filepath.Join(dir, "bin"), binaries.Real))
	return c
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) step(name string, do func()) {
	c.t.Helper()
	began := time.Now()
	do()
	c.t.Logf("%s %s: %v", time.Now().Format(time.TimeOnly), name, time.Since(began).Round(time.Second))
}

func nodeName(node int) string { return fmt.Sprint("n", node) }

func (c *cluster) path(node int, name string) string {
	return filepath.Join(c.dir, nodeName(node), name)
}

// file returns the path of a name of /dc/data in a node's mount.
func (c *cluster) file(node int, name string) string { return c.path(node, "dc/data/"+name) }

// add makes a node with a second disk, starts it and waits for its mount.
func (c *cluster) add(node int) {
	verb := "init"
	if node > 1 {
		verb = "join --token " + strings.TrimSpace(c.awaitDcctl(1, "node", "token"))
	}
	c.must(os.MkdirAll(c.path(node, "dc"), 0o755))
	c.must(os.Mkdir(c.path(node, "disk"), 0o755))
	dcd := filepath.Join(c.dir, "bin", "dcd")
	c.nets[node].Sh("%s %s --dir %s --listen %s:7770 --name %s --mount %s",
		dcd, verb, c.path(node, "state"), netns.Address(node), nodeName(node), c.path(node, "dc"))

	log, err := os.Create(c.path(node, "log"))
	c.must(err)
	defer log.Close()
	daemon := c.nets[node].Command(dcd, "run", "--dir", c.path(node, "state"), "--reserve", "1G",
		"--store", c.path(node, "disk"), "--store-size", fmt.Sprint(c.diskBytes),
		"--metrics", "127.0.0.1:7771") // for profiles of a slow step
	daemon.Stderr = log
	c.must(daemon.Start())
	c.daemons[node] = daemon
	c.t.Cleanup(func() {
		c.stop(node, syscall.SIGINT)
		c.erase(node)
	})
	evidence.Watch(c.t, c.dir)
	c.await("the mount", func() error {
		_, err := os.ReadDir(c.file(node, ""))
		return err
	})
}

func (c *cluster) stop(node int, sig syscall.Signal) {
	daemon := c.daemons[node]
	if daemon == nil {
		return
	}
	delete(c.daemons, node)
	_ = daemon.Process.Signal(sig) // it may have exited
	defer time.AfterFunc(time.Minute, func() { _ = daemon.Process.Kill() }).Stop()
	_ = daemon.Wait()
	_ = syscall.Unmount(c.path(node, "dc"), syscall.MNT_DETACH) // a killed daemon leaves it
}

// erase removes all that a stopped node has stored.
func (c *cluster) erase(node int) {
	c.must(errors.Join(os.RemoveAll(c.path(node, "state")), os.RemoveAll(c.path(node, "disk"))))
}

// command prepares a run of dcctl on a node.
func (c *cluster) command(node int, args ...string) *exec.Cmd {
	args = append([]string{"--dir", c.path(node, "state")}, args...)
	return exec.CommandContext(c.ctx, filepath.Join(c.dir, "bin", "dcctl"), args...)
}

func (c *cluster) dcctl(node int, args ...string) (string, error) {
	out, err := c.command(node, args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("dcctl %s: %w: %s", strings.Join(args, " "), err, exit.Stderr)
	}
	return string(out), err
}

func (c *cluster) mustDcctl(node int, args ...string) string {
	c.t.Helper()
	out, err := c.dcctl(node, args...)
	if err != nil {
		c.t.Fatal(err, out)
	}
	return out
}

func (c *cluster) awaitDcctl(node int, args ...string) (out string) {
	c.await("dcctl", func() (err error) {
		out, err = c.dcctl(node, args...)
		return err
	})
	return out
}

// await repeats try until it succeeds, and says once a minute why it has not.
func (c *cluster) await(what string, try func() error) {
	c.t.Helper()
	began, told := time.Now(), time.Now()
	for err := try(); err != nil; err = try() {
		if time.Since(began) > waitTimeout || !retry.Sleep(c.ctx, 2*time.Second) {
			c.t.Fatalf("waited %v for %s: %v", time.Since(began), what, err)
		}
		if time.Since(told) > time.Minute {
			told = time.Now()
			c.t.Logf("%s waiting for %s: %v", told.Format(time.TimeOnly), what, err)
		}
	}
}

// awaitGroups waits until each group has three voters that work.
func (c *cluster) awaitGroups() {
	unfit := func(r *dcpb.AdminReplica) bool { return r.Role != "voter" || r.Health != "ok" }
	c.await("the groups", func() error {
		status := &dcpb.AdminStatusReply{}
		out, err := c.dcctl(1, "status", "--json")
		if protojson.Unmarshal([]byte(out), status) != nil || status.Stale || len(status.Groups) == 0 {
			return fmt.Errorf("there is no status: %v", err)
		}
		for _, g := range status.Groups {
			if g.Leader == 0 || g.Change != "" || len(g.Replicas) != copies || slices.ContainsFunc(g.Replicas, unfit) {
				return fmt.Errorf("a group is %v", g)
			}
		}
		return nil
	})
}

// blocks returns what dcctl data status says, and an error if some blocks have too few copies.
func (c *cluster) blocks() (*dcpb.DataCareReply, error) {
	status := &dcpb.DataCareReply{}
	out, err := c.dcctl(1, "data", "status", "--json")
	if err = errors.Join(err, protojson.Unmarshal([]byte(out), status)); err != nil {
		return nil, fmt.Errorf("%w; the status is %v", err, status)
	}
	return status, nil
}

// awaitBlocks waits for a new count in which every block has its copies, and for the end of all copying.
func (c *cluster) awaitBlocks() {
	began := time.Now()
	c.await("all copies of the blocks", func() error {
		status, err := c.blocks()
		if err != nil {
			return err
		}
		few := slices.ContainsFunc(status.Copies, func(n *dcpb.DataCopies) bool { return n.Copies < copies })
		if few || status.CountedMs < began.UnixMilli() || status.Queued > 0 || status.LeftBytes > 0 {
			return fmt.Errorf("the status is %v", status)
		}
		c.t.Log(status)
		return nil
	})
}
