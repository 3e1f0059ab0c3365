package same

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"

	"missingos/tests/internal/admit"
	"missingos/tests/internal/evidence"
	"missingos/tests/internal/images"
	"missingos/tests/internal/netns"
	"missingos/tests/internal/nodefiles"
	"missingos/tests/internal/registry"
	"missingos/tests/need"
)

// stepTimeout is how long anything may take that must happen. It is no measure of speed.
const stepTimeout = 5 * time.Minute

// A cluster is two sets of machines, each with a network namespace: those on which it begins, and their replacements.
// In both, the last is a worker.
type cluster struct {
	t        *testing.T
	root     string // has a directory for each machine, and "outside" for what the operator and the users keep
	old, new []*machine
	front    *machine // where commands run
	began    time.Time
}

type machine struct {
	name, home, address string
	worker              bool
	net                 netns.Namespace
	daemon              *exec.Cmd // nil while it is stopped
}

func (m *machine) dir() string   { return m.home + "/n1" } // package nodefiles knows it by that name
func (m *machine) mount() string { return m.home + "/dc" }

// newCluster starts a cluster in which nothing has been set.
func newCluster(t *testing.T, v version, members int) *cluster {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	need.Program(t, "ip", "nsenter", "setpriv", "jq", "setfacl", "setfattr", "curl", "ssh", "ssh-keygen", "openssl",
		"kcat", "etcdctl", "busybox", "mkfs.ext4")
	today.build(t)
	v.build(t)
	root, err := os.MkdirTemp("", "dc-same-") // the name of t.TempDir can be too long for a socket
	must(t, err)
	must(t, os.Chmod(root, 0o755))
	admit.Cluster(t, root)
	c := &cluster{t: t, root: root, began: time.Now()}
	nets := netns.Bridge(t, 2*(members+1))
	for i, net := range nets[1:] {
		set, prefix := &c.old, "old"
		if i > members {
			set, prefix = &c.new, "new"
		}
		name := fmt.Sprint(prefix, len(*set)+1)
		*set = append(*set, &machine{
			name: name, home: filepath.Join(root, name), address: netns.Address(i + 1), net: net,
			worker: len(*set) == members,
		})
	}
	t.Cleanup(c.close)
	evidence.Watch(t, root)

	must(t, os.Mkdir(c.outside(""), 0o755))
	//lint:ignore SA1019 backups may have X25519 keys
	identity, err := age.GenerateX25519Identity()
	must(t, err)
	must(t, os.WriteFile(c.outside("identity"), []byte(identity.String()+"\n"), 0o600))
	must(t, os.WriteFile(c.outside("recipient"), []byte(identity.Recipient().String()+"\n"), 0o600))
	receiver := nets[0].Command(programs+"/receiver", netns.Address(0)+":80")
	must(t, receiver.Start())
	t.Cleanup(func() { _ = receiver.Process.Kill(); _ = receiver.Wait() })

	c.front = c.old[0]
	c.create(c.front, v, "init")
	c.sh(c.front, "eventually test -e nodes/old1/status")
	c.join(v, c.old[1:]...)
	c.sh(c.front, "await_nodes $1", strconv.Itoa(len(c.old)))
	c.note("started")
	return c
}

func (c *cluster) outside(name string) string { return filepath.Join(c.root, "outside", name) }

func (c *cluster) note(step string) { c.t.Logf("%4.0f s: %s", time.Since(c.began).Seconds(), step) }

// setUp uses every feature.
func (c *cluster) setUp() {
	images.Write(c.t, "base", c.outside("layout"), images.Options{})
	image := registry.Start(c.t, registry.None).Push(c.t, c.outside("layout"), "base:1")
	// The registry is on the loopback of the test, not on that of the node.
	_, err := c.run(exec.Command(c.front.home+"/bin/dcctl", "--dir", c.front.dir(), "image", "pull", image))
	must(c.t, err)
	c.sh(c.front, `image=$1; . "$testdata/setup.sh"`, image)
	c.checkNodeFiles()
	c.note("set up")
}

func (c *cluster) checkNodeFiles() { nodefiles.Check(c.t, c.root+"/*/n1") }

// create makes a node with a command of dcd, and starts it.
func (c *cluster) create(m *machine, v version, args ...string) {
	must(c.t, os.MkdirAll(m.mount(), 0o755))
	must(c.t, os.Mkdir(m.dir(), 0o755))
	must(c.t, syscall.Mount("same", m.dir(), "tmpfs", 0, "mode=755,size=8g"))
	c.install(m, v)
	_, err := c.run(m.net.Command(slices.Concat([]string{m.home + "/bin/dcd"}, args,
		[]string{"--dir", m.dir(), "--name", m.name, "--listen", m.address + ":7770", "--mount", m.mount()})...))
	must(c.t, err)
	c.start(m)
}

func (c *cluster) join(v version, machines ...*machine) {
	for _, m := range machines {
		role := "member"
		if m.worker {
			role = "worker"
		}
		token := c.sh(c.front, "eventually dcctl node token --role $1", role)
		c.create(m, v, "join", "--token", strings.TrimSpace(token))
	}
}

// install replaces a machine's programs, as a package manager does.
func (c *cluster) install(m *machine, v version) {
	_, err := c.run(exec.Command("cp", "-rlfT", v.dir(), m.home+"/bin"))
	must(c.t, err)
}

func (c *cluster) start(m *machine) {
	log, err := os.OpenFile(m.home+"/log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	must(c.t, err)
	defer log.Close()
	m.daemon = m.net.Command(m.home+"/bin/dcd", "run", "--dir", m.dir(), "--reserve", "64M",
		"--metrics-interval", "5s", "--metrics-block", "5s") // so that the first samples are copied in time
	if !m.worker {
		m.daemon.Args = append(m.daemon.Args, "--web", "127.0.0.1:7780")
	}
	m.daemon.Stdout, m.daemon.Stderr = log, log
	must(c.t, m.daemon.Start())
}

// stop ends daemons and their tasks.
func (c *cluster) stop(machines ...*machine) {
	machines = slices.DeleteFunc(slices.Clone(machines), func(m *machine) bool { return m.daemon == nil })
	for _, m := range machines {
		_ = m.daemon.Process.Signal(syscall.SIGINT) // it may have ended already
	}
	for _, m := range machines {
		daemon := m.daemon
		overdue := time.AfterFunc(stepTimeout, func() { _ = daemon.Process.Kill() })
		if _ = daemon.Wait(); !overdue.Stop() {
			c.t.Errorf("%s has not exited", m.name)
		}
		m.daemon = nil
	}
}

func (c *cluster) close() {
	all := slices.Concat(c.old, c.new)
	c.stop(all...)
	for _, m := range all {
		_ = syscall.Unmount(m.mount(), syscall.MNT_DETACH) // after a clean stop nothing is mounted
		_ = syscall.Unmount(m.dir(), syscall.MNT_DETACH)
		_ = syscall.Unmount(m.home+"/drive", syscall.MNT_DETACH)
		must(c.t, os.RemoveAll(m.home+"/bin"))
	}
	if c.t.Failed() {
		c.t.Log("the logs and pictures are left in", c.root)
		return
	}
	must(c.t, os.RemoveAll(c.root))
}

// sh is [cluster.try] for a script that must succeed.
func (c *cluster) sh(m *machine, script string, args ...string) string {
	c.t.Helper()
	out, err := c.try(m, script, args...)
	must(c.t, err)
	return out
}

// try runs a script with the functions of testdata/functions.sh on a machine, in its mount, and returns its output.
func (c *cluster) try(m *machine, script string, args ...string) (string, error) {
	testdata, err := filepath.Abs("testdata")
	if err != nil {
		return "", err
	}
	script = `. "$testdata/functions.sh"; ` + script
	cmd := m.net.Command(append([]string{"bash", "-c", script, "bash"}, args...)...)
	cmd.Env = []string{
		"PATH=" + m.home + "/bin:" + os.Getenv("PATH"), "HOME=" + c.outside(""), "LC_ALL=C", "DC_DIR=" + m.dir(),
		"testdata=" + testdata, "outside=" + c.outside(""), "mount=" + m.mount(), "address=" + m.address,
		"receiver=http://" + netns.Address(0), "members=" + strconv.Itoa(len(c.old)-1),
	}
	return c.run(cmd)
}

// run returns a program's standard output. The test's own process opens no file of a mount: each child would close it,
// and wait for a daemon that another test has stopped.
func (c *cluster) run(cmd *exec.Cmd) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = "/", &stdout, &stderr, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })()
	if err := cmd.Wait(); err != nil {
		return stdout.String(), fmt.Errorf("%.300s: %w\n%s", cmd, err, stderr.Bytes()[max(0, stderr.Len()-3000):])
	}
	return stdout.String(), nil
}
