package trips

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/node"
	"missingos/srv/tree"
	"missingos/tests/cluster"
	"missingos/tests/internal/evidence"
)

const (
	root    = 0
	user    = 4242
	timeout = time.Minute
)

// A world is three nodes, of which two have mounts. What happens on the first is counted.
type world struct {
	*cluster.Cluster
	here, there string
	spans       *span.Recorder

	mu    sync.Mutex
	calls []string
	asked time.Time // when the last of them that wanted a short lease was sent
}

func start(t testing.TB, options ...cluster.Option) *world {
	w := startNodes(t, 3, "n2", options...)
	t.Cleanup(func() { w.Stop(2) }) // it needs a majority to end its session
	evidence.Watch(t)
	return w
}

func startNodes(t testing.TB, nodes int, counted string, options ...cluster.Option) *world {
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != root {
		t.Skip("needs FUSE and root")
	}
	dir := t.TempDir()
	check(t, os.Chmod(filepath.Dir(dir), 0o755))
	w := &world{here: dir + "/here", there: dir + "/there"}
	log, err := os.Create(dir + "/nodes.log")
	check(t, err)
	t.Cleanup(func() { _ = log.Close() })
	defer evidence.Watch(t, dir) // also if the start fails
	w.Cluster = cluster.Start(t, nodes, append(options, cluster.Configure(func(cfg *node.Config) {
		if os.Getenv("DC_TEST_LOG") == "" {
			cfg.Log = slog.New(slog.NewTextHandler(log, nil))
		}
		switch filepath.Base(cfg.Dir) {
		case counted:
			cfg.NoMount, cfg.Mount = false, w.here
			cfg.WrapNodes = func(n client.Nodes) client.Nodes { return countedNodes{n, w} }
			cfg.ExtraTrees = []tree.Tree{{Name: "trips", Open: func(env *tree.Env) (tree.Parts, error) {
				w.spans = env.Spans
				return tree.Parts{}, nil
			}}}
		case "n3":
			cfg.NoMount, cfg.Mount = false, w.there
		}
	}))...)
	return w
}

type countedNodes struct {
	client.Nodes
	w *world
}

func (n countedNodes) Conn(id dc.NodeID) (grpc.ClientConnInterface, error) {
	conn, err := n.Nodes.Conn(id)
	return countedConn{conn, n.w}, err
}

type countedConn struct {
	grpc.ClientConnInterface
	w *world
}

// Invoke leaves out what a node sends whether or not its mount is used.
func (c countedConn) Invoke(ctx context.Context, method string, in, out any, options ...grpc.CallOption) error {
	name := strings.TrimPrefix(method, "/dc.v1.")
	counts := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	if slices.ContainsFunc([]string{"KV", "Lock", "Topics", "Meta/Descriptor"}, counts) && name != "Lock/KeepAlive" {
		c.w.mu.Lock()
		if !c.w.renewsLocked(in) {
			c.w.calls = append(c.w.calls, name)
		}
		c.w.mu.Unlock()
	}
	return c.ClientConnInterface.Invoke(ctx, method, in, out, options...)
}

// renewsLocked tells whether a request asks for a short lease again because a busy machine has let the last one expire.
func (w *world) renewsLocked(request any) bool {
	value, ok := request.(interface {
		GetShortLease() *dcpb.ShortLeaseRequest
	})
	topic, _ := request.(*dcpb.TopicStatRequest)
	if (!ok || value.GetShortLease() == nil) && !topic.GetShortLease() {
		return false
	}
	last := w.asked
	w.asked = time.Now()
	return !last.IsZero() && w.asked.Sub(last) > dc.ShortLease*3/4
}

// A cost is what an operation has caused.
type cost struct {
	trips    []string // such as "KV/Get"
	requests []string // of FUSE, such as "lookup /dc/kv/t/row"
}

// count runs op, and waits until the kernel has released the files that it has opened.
func (w *world) count(t *testing.T, op func() error) (c cost) {
	t.Helper()
	watcher := w.spans.Watch(4096, func(*span.Op) bool { return true })
	defer watcher.Close()
	w.takeCalls()
	check(t, op())
	for open := 0; ; {
		requests, _ := watcher.Take(nil)
		for _, r := range requests {
			c.requests, open = append(c.requests, fmt.Sprint(r.Name, " ", r.Path)), max(0, open+int(r.Opens))
		}
		if open == 0 {
			c.trips = w.takeCalls()
			return c
		}
		select {
		case <-watcher.Ready():
		case <-time.After(timeout):
			t.Fatalf("a file was not released: %q", c.requests)
		}
	}
}

func (w *world) takeCalls() (calls []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	calls, w.calls, w.asked = w.calls, nil, time.Time{}
	return calls
}

// await repeats op until its cost is good three times in a row. Leases must grow first, and on a busy machine they
// expire in the middle of some runs.
func (w *world) await(t *testing.T, op func() error, good func(cost) bool) (c cost) {
	t.Helper()
	for deadline, run := time.Now().Add(timeout), 0; run < 3; {
		if c = w.count(t, op); good(c) {
			run++
		} else if run = 0; time.Now().After(deadline) {
			t.Fatalf("it still takes the trips %q and the requests %q", c.trips, c.requests)
		}
	}
	return c
}

// as runs fn on a thread that uses files as uid, without root's rights to them.
func as(uid int, fn func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_, _ = unix.Setfsgid(uid), unix.Setfsuid(uid) // they report no errors
	defer func() { _, _ = unix.Setfsuid(root), unix.Setfsgid(root) }()
	return fn()
}

// shell runs a script as uid, with the mount in $DC.
func shell(uid int, mount, script string) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euc", script)
	cmd.Dir, cmd.Env = "/", []string{"PATH=/usr/bin:/bin", "DC=" + mount}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(uid)}}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
