package backup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/admit"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
)

// stepTimeout bounds each command and each wait.
const stepTimeout = 3 * time.Minute

var long = os.Getenv("DC_LONG") != ""

// build puts the binaries into PATH.
func build(t *testing.T) {
	bin := t.TempDir()
	if err := binaries.Install(bin, binaries.Real); err != nil {
		t.Fatal(err)
	}
	admit.Cluster(t, filepath.Dir(bin))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Setenv("LC_ALL", "C")
}

// A node is a daemon's directory and its mount.
type node struct {
	t          *testing.T
	dir, mount string
}

func (n node) path(format string, args ...any) string {
	return filepath.Join(n.mount, fmt.Sprintf(format, args...))
}

// try runs a bash script in which dcctl talks to the node, and $M is its mount.
func (n node) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-ec", script)
	cmd.Env = append(os.Environ(), "DC_DIR="+n.dir, "DC_MOUNT="+n.mount, "M="+n.mount)
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

func (n node) sh(script string) string {
	n.t.Helper()
	out, err := n.try(script)
	if err != nil {
		n.t.Fatal(err)
	}
	return out
}

func (n node) expect(script, want string) {
	n.t.Helper()
	if got := n.sh(script); got != want {
		n.t.Errorf("%s: got %q, want %q", script, got, want)
	}
}

// refuses runs a script that must fail and say why.
func (n node) refuses(script, why string) {
	n.t.Helper()
	if out, err := n.try(script); err == nil || !strings.Contains(out, why) {
		n.t.Errorf("%s: got %q (failed: %t), want a failure with %q", script, out, err != nil, why)
	}
}

func (n node) await(script string) {
	n.t.Helper()
	eventually(n.t, func() error { _, err := n.try(script); return err })
}

func eventually(t *testing.T, check func() error) {
	t.Helper()
	for until := time.Now().Add(stepTimeout); ; time.Sleep(100 * time.Millisecond) {
		if err := check(); err == nil {
			return
		} else if time.Now().After(until) {
			t.Fatal(err)
		}
	}
}

// up starts a cluster of three nodes. lose kills them.
func up(t *testing.T) (nodes []node, lose func()) { return upWith(t, 3) }

func upWith(t *testing.T, count int) (nodes []node, lose func()) {
	dir := t.TempDir()
	for i := range count {
		name := fmt.Sprint("n", i+1)
		nodes = append(nodes, node{t, filepath.Join(dir, name), filepath.Join(dir, name, "dc")})
	}
	all := node{t, dir, nodes[0].mount}
	evidence.Watch(t, dir) // for a failure to stop
	t.Cleanup(func() { all.sh("dcctl local down") })
	evidence.Watch(t)
	all.sh(fmt.Sprint("dcctl local up --nodes ", count))
	return nodes, func() {
		all.sh(fmt.Sprintf("for n in {1..%d}; do dcctl local kill $n; done; dcctl local down", count))
	}
}

func newNode(t *testing.T) node {
	dir := t.TempDir()
	return node{t, filepath.Join(dir, "node"), filepath.Join(dir, "dc")}
}

// setupFlags are those of `dcd restore` and `dcd join`.
func (n node) setupFlags(name string) string {
	return fmt.Sprintf(" --dir %s --mount %s --listen 127.0.0.1:0 --name %s", n.dir, n.mount, name)
}

// token returns a join token of the node's cluster.
func (n node) token() string {
	n.t.Helper()
	return n.sh("dcctl node token 2> /dev/null | grep -o 'dct[^ ]*' | head -n 1")
}

// run starts the node's daemon and waits for its mount.
func (n node) run() (stop func(os.Signal)) {
	n.t.Helper()
	n.sh("mkdir -p $M")
	stop = n.start()
	n.await("ls $M/kv")
	return stop
}

// start starts the node's daemon, which logs to $DC_DIR.log. stop sends it a signal and waits for its end.
func (n node) start(flags ...string) (stop func(os.Signal)) {
	n.t.Helper()
	log, err := os.Create(n.dir + ".log")
	if err != nil {
		n.t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command("dcd", append([]string{"run", "--dir", n.dir}, flags...)...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	stop = func(s os.Signal) {
		if n.t.Failed() { // a deferred call comes before the cleanups
			evidence.Keep(n.t)
		}
		if cmd.ProcessState == nil {
			_ = cmd.Process.Signal(s)
			_ = cmd.Wait()
			_, _ = n.try("umount -l $M || fusermount3 -uz $M") // a killed daemon leaves it
		}
	}
	n.t.Cleanup(func() {
		if stop(syscall.SIGINT); n.t.Failed() {
			n.t.Logf("the end of the log of %s:\n%s", n.dir, n.sh("tail -n 30 "+log.Name()))
		}
	})
	evidence.Watch(n.t, filepath.Dir(n.dir))
	return stop
}
