package age

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/admit"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
	"missingos/tests/internal/images"
	"missingos/tests/internal/localcluster"
	"missingos/tests/need"
)

const (
	nodes = 3
	// scriptTimeout is how long a round may take. It is no measure of speed.
	scriptTimeout = 10 * time.Minute
)

// settings shorten what a node keeps for a time, so that a run sees it level.
var settings = []string{
	"DCD_METRICS=127.0.0.1:0", "DCD_METRICS_INTERVAL=5s", "DCD_METRICS_BLOCK=30s", "DCD_METRICS_RETENTION=2m",
	"DCD_RESERVE=256M", fmt.Sprint("GODEBUG=memprofilerate=", heapSampleBytes),
}

type cluster struct {
	localcluster.Cluster
	t    *testing.T
	ctx  context.Context // ends at Ctrl-C, so that the daemons are stopped then too
	root string
}

// TestMain gives root's run a network of its own, with a subnet for floating addresses.
func TestMain(m *testing.M) {
	const inside = "DC_AGE_OWN_NETWORK"
	const script = `PATH=$PATH:/usr/sbin:/sbin; ip link set lo up; ip link add name lan up type veth peer name far
		ip link set far up; ip address add 10.77.0.1/24 dev lan; exec "$@"`
	unshare, err := exec.LookPath("unshare")
	if err == nil && os.Geteuid() == 0 && os.Getenv(inside) == "" {
		args := append([]string{"unshare", "--net", "sh", "-ec", script, "sh"}, os.Args...)
		panic(syscall.Exec(unshare, args, append(os.Environ(), inside+"=1")))
	}
	m.Run()
}

// newCluster starts the daemons, and makes the live data.
func newCluster(t *testing.T) *cluster {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	need.Program(t, "jq", "setfattr", "setpriv", "flock", "curl", "ssh", "ssh-keygen", "kcat", "etcdctl", "busybox",
		"mkfs.ext4", "runc", "ip", "unshare")
	ctx, stop := signal.NotifyContext(t.Context(), syscall.SIGINT, syscall.SIGTERM)
	t.Cleanup(stop)
	root, err := os.MkdirTemp("", "dc-age-") // the name of t.TempDir can be too long for a socket
	must(t, err)
	must(t, os.Chmod(root, 0o755))
	c := &cluster{t: t, ctx: ctx, root: root}
	c.Cluster = localcluster.Cluster{Bin: root + "/bin", Dir: root + "/c", Env: settings, NewSession: true}
	if other := os.Getenv("DC_AGE_BIN"); other != "" {
		must(t, os.CopyFS(c.Bin, os.DirFS(other)))
	} else {
		must(t, binaries.Install(c.Bin, binaries.Real))
		out, err := exec.Command("go", "-C", "../../cmd/dc-s3", "build", "-o", c.Bin+"/", ".").CombinedOutput()
		if err != nil {
			t.Fatalf("build dc-s3: %v\n%s", err, out)
		}
	}
	admit.Cluster(t, root)
	t.Cleanup(c.close)
	evidence.Watch(t, root)
	must(t, os.Mkdir(c.outside(""), 0o755))
	images.Write(t, "base", c.outside("layout"), images.Options{})
	must(t, c.Up(nodes))
	c.sh(1, "set_up")
	return c
}

func (c *cluster) close() {
	if out, err := c.Dcctl("local", "down"); err != nil {
		c.t.Errorf("dcctl local down: %v\n%s", err, out)
	}
	must(c.t, os.RemoveAll(c.Bin))
	if c.t.Failed() {
		c.t.Log("the cluster's files, the gauges and the profiles are left in", c.root)
		return
	}
	must(c.t, os.RemoveAll(c.root))
}

// outside returns the path of a file that the users keep outside the cluster.
func (c *cluster) outside(name string) string { return filepath.Join(c.root, "outside", name) }

func (c *cluster) nodeDir(node int) string { return fmt.Sprint(c.Dir, "/n", node) }

// round returns the number of its operations. Each is the whole life of one thing.
func (c *cluster) round(number int) (operations int) {
	for _, count := range strings.Fields(c.sh(1+number%nodes, fmt.Sprint("round ", number))) {
		n, err := strconv.Atoi(count)
		must(c.t, err)
		operations += n
	}
	return operations
}

// sh runs a function of testdata in a node's mount, and returns its output. The test's own process opens no file of a
// mount, since each of its children would close that.
func (c *cluster) sh(node int, call string) string {
	c.t.Helper()
	testdata, err := filepath.Abs("testdata")
	must(c.t, err)
	ctx, cancel := context.WithTimeout(c.ctx, scriptTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", `. "$testdata/rounds.sh"; `+call)
	cmd.Env = []string{
		"PATH=" + c.Bin + ":" + os.Getenv("PATH"), "HOME=" + c.outside(""), "LC_ALL=C", "DC_DIR=" + c.nodeDir(node),
		"testdata=" + testdata, "outside=" + c.outside(""), "mount=" + c.Mount(node), "other=" + c.Mount(1+node%nodes),
	}
	var stdout, stderr bytes.Buffer
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = "/", &stdout, &stderr, 5*time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	if err := cmd.Run(); err != nil {
		c.t.Fatalf("%s: %v\n%s", call, errors.Join(err, ctx.Err()), stderr.Bytes()[max(0, stderr.Len()-4000):])
	}
	return stdout.String()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
