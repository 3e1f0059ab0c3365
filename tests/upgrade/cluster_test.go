package upgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"missingos/srv/node"
	"missingos/tests/internal/admit"
	"missingos/tests/internal/evidence"
)

const (
	releaseCommit          = "11baea55"
	oldVersion, newVersion = "0.15.0", "0.16.0"

	stepTimeout = 3 * time.Minute
)

// A cluster is three machines on this one. Each has binaries of its own.
type cluster struct {
	t     *testing.T
	root  string
	nodes []*machine
}

type machine struct {
	name, home, address string
	env                 []string  // for the daemon
	daemon              *exec.Cmd // nil while it is stopped
	exited              chan struct{}
}

func (m *machine) dir() string   { return m.home + "/dir" }
func (m *machine) mount() string { return m.home + "/dc" }
func (m *machine) log() string   { return m.home + "/log" }

func (m *machine) command(ctx context.Context) *exec.Cmd {
	cmd := exec.CommandContext(ctx, m.home+"/dcd", "run", "--dir", m.dir(), "--reserve", "1M")
	cmd.Env = append(os.Environ(), m.env...)
	return cmd
}

// newCluster starts a cluster of the last release.
func newCluster(t *testing.T) *cluster {
	c := withoutNodes(t)
	c.add("first", oldVersion, "init")
	c.addTwo()
	return c
}

// newUnfinalizedCluster starts a cluster of the last release that has never been finalized.
func newUnfinalizedCluster(t *testing.T) *cluster {
	c := withoutNodes(t)
	m := c.newMachine("first", oldVersion)
	_, err := node.InitUnfinalized(m.dir(), m.address, m.name, m.mount())
	must(t, err)
	c.startNew(m)
	c.addTwo()
	return c
}

func (c *cluster) addTwo() {
	for _, name := range []string{"second", "third"} {
		c.add(name, oldVersion, "join", "--token", strings.TrimSpace(c.output(oldVersion, "node", "token")))
	}
}

// withoutNodes makes the test a parallel one, and gives it the binaries of both versions.
func withoutNodes(t *testing.T) *cluster {
	if testing.Short() {
		t.Skip("builds the release and runs real daemons")
	}
	t.Parallel()
	needRelease(t)
	t.Attr(admit.WaitingAttr, "build")
	must(t, buildOnce())
	root, err := os.MkdirTemp("", "dc-upgrade-") // the name of t.TempDir can be too long for a socket
	must(t, err)
	admit.Cluster(t, root)
	c := &cluster{t: t, root: root}
	t.Cleanup(c.close)
	evidence.Watch(t, root)
	must(t, os.Chmod(root, 0o755))
	for _, version := range []string{oldVersion, newVersion} {
		must(t, os.Symlink(filepath.Join(programs, version), filepath.Join(root, version)))
	}
	return c
}

// add makes a node with dcd init or dcd join of a version, and starts it.
func (c *cluster) add(name, version string, args ...string) *machine {
	m := c.newMachine(name, version)
	args = append(args, "--dir", m.dir(), "--name", name, "--listen", m.address, "--mount", m.mount())
	run(c.t, "", m.home+"/dcd", args...)
	c.startNew(m)
	return m
}

func (c *cluster) newMachine(name, version string) *machine {
	m := &machine{name: name, home: filepath.Join(c.root, name), address: freeAddress(c.t)}
	must(c.t, os.MkdirAll(m.mount(), 0o755))
	c.install(version, m)
	return m
}

func (c *cluster) startNew(m *machine) {
	c.nodes = append(c.nodes, m)
	c.start(m)
	c.awaitHealth()
}

var addresses atomic.Int32

// freeAddress is on a loopback address that nothing else uses, so its port stays free while a node is down.
func freeAddress(t *testing.T) string {
	lis, err := net.Listen("tcp", fmt.Sprintf("127.26.%d.%d:0", os.Getpid()%250, addresses.Add(1)%250+1))
	must(t, err)
	defer lis.Close()
	return lis.Addr().String()
}

// install replaces binaries by rename, as a package manager does.
func (c *cluster) install(version string, nodes ...*machine) {
	for _, m := range nodes {
		for _, name := range []string{"dcd", "dcctl", "dc-shim", "dc-ssh"} {
			_ = os.Remove(m.home + "/next") // rename leaves it if both names are of one file
			must(c.t, os.Link(filepath.Join(c.root, version, name), m.home+"/next"))
			must(c.t, os.Rename(m.home+"/next", filepath.Join(m.home, name)))
		}
	}
}

func (c *cluster) start(m *machine) {
	log, err := os.OpenFile(m.log(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	must(c.t, err)
	defer log.Close()
	daemon, exited := m.command(context.Background()), make(chan struct{})
	daemon.Stdout, daemon.Stderr = log, log
	must(c.t, daemon.Start())
	m.daemon, m.exited = daemon, exited
	go func() {
		_ = daemon.Wait() // it ends by a signal
		close(exited)
	}()
}

func (c *cluster) stop(sig syscall.Signal, nodes ...*machine) {
	for _, m := range nodes {
		_ = m.daemon.Process.Signal(sig) // it may have ended already
	}
	for _, m := range nodes {
		select {
		case <-m.exited:
		case <-time.After(stepTimeout):
			c.t.Errorf("%s still runs %v after the signal %q", m.name, stepTimeout, sig)
			_ = m.daemon.Process.Kill()
			<-m.exited
		}
		m.daemon = nil
	}
}

func (c *cluster) close() {
	for _, m := range c.nodes {
		if m.daemon != nil {
			c.stop(syscall.SIGINT, m)
		}
		_ = syscall.Unmount(m.mount(), syscall.MNT_DETACH) // after a clean stop nothing is mounted
		if log, _ := os.ReadFile(m.log()); c.t.Failed() {
			c.t.Logf("the end of the log of %s:\n%s", m.name, log[max(0, len(log)-6000):])
		}
	}
	must(c.t, os.RemoveAll(c.root))
}

// dcctl is a command of that version for the first node.
func (c *cluster) dcctl(ctx context.Context, version string, args ...string) *exec.Cmd {
	args = append([]string{"--dir", c.nodes[0].dir()}, args...)
	return exec.CommandContext(ctx, filepath.Join(c.root, version, "dcctl"), args...)
}

// output runs a dcctl that must succeed.
func (c *cluster) output(version string, args ...string) string {
	c.t.Helper()
	var stderr strings.Builder
	cmd := c.dcctl(c.t.Context(), version, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		c.t.Fatalf("dcctl %q: %v\n%s%s", args, err, out, &stderr)
	}
	return string(out)
}

// refused runs a dcctl that must fail, with a message that matches why.
func (c *cluster) refused(why string, args ...string) {
	c.t.Helper()
	if out, err := c.dcctl(c.t.Context(), newVersion, args...).CombinedOutput(); err == nil ||
		!regexp.MustCompile(why).Match(out) {
		c.t.Fatalf("dcctl %q: got %v, %q; want a refusal with %q", args, err, out, why)
	}
}

func (c *cluster) await(what string, check func() error) {
	c.t.Helper()
	for deadline := time.Now().Add(stepTimeout); ; time.Sleep(100 * time.Millisecond) {
		err := check()
		for _, m := range c.nodes {
			select {
			case <-m.exited:
				if m.daemon != nil {
					c.t.Fatalf("waiting until %s: %s has ended with %v", what, m.name, m.daemon.ProcessState)
				}
			default:
			}
		}
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("waiting until %s: %v", what, err)
		}
	}
}

// awaitHealth waits until every node votes in every group and runs the version that is given for it, if any is.
func (c *cluster) awaitHealth(versions ...string) {
	c.t.Helper()
	c.await(fmt.Sprint("the cluster is healthy ", versions), func() error {
		var st struct {
			Nodes []struct {
				State, Version string
				Notices        []string
			}
			Groups []struct {
				Leader   string
				Replicas []struct{ Role, Health string }
			}
		}
		out, err := c.dcctl(c.t.Context(), newVersion, "status", "--json").Output()
		if err = cmp.Or(err, json.Unmarshal(out, &st)); err != nil {
			return err
		}
		healthy := len(st.Nodes) == len(c.nodes) && len(st.Groups) > 1
		for i, n := range st.Nodes {
			if len(n.Notices) > 0 {
				c.t.Fatalf("the status has the notices %q", n.Notices)
			}
			healthy = healthy && n.State == "up" && (versions == nil || n.Version == versions[i])
		}
		for _, g := range st.Groups {
			healthy = healthy && g.Leader != "0" && len(g.Replicas) == len(c.nodes)
			for _, r := range g.Replicas {
				healthy = healthy && r.Role == "voter" && r.Health == "ok"
			}
		}
		if !healthy {
			return fmt.Errorf("the status is %+v", st)
		}
		return nil
	})
}

func run(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return string(out)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
