package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"missingos/ctl"
	"missingos/scheduler/driver/shim"
	"missingos/srv/node"
	"missingos/tests/internal/evidence"
	"missingos/tests/need"
)

// stepTimeout bounds a start of the daemon, and one script.
const stepTimeout = 3 * time.Minute

// TestMain also makes the test binary dcctl, a daemon and its task shim. Unlike dcd, the daemon can be given a clock
// and a boot id.
func TestMain(m *testing.M) {
	if status, is := ctl.SlurmMain(os.Args); is {
		os.Exit(status)
	}
	switch {
	case filepath.Base(os.Args[0]) == "dcctl":
		env := &ctl.Env{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv}
		os.Exit(ctl.Main(context.Background(), env, os.Args[1:]))
	case len(os.Args) > 1 && os.Args[1] == "shim":
		os.Exit(shim.Main())
	case len(os.Args) == 3 && os.Args[1] == "daemon":
		if err := serve(os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	default:
		os.Exit(m.Run())
	}
}

// daemonConfig is what the test tells today's daemon.
type daemonConfig struct {
	Dir, Mount, Listen, BootID string
	Peers                      []string
	ClockOffset                time.Duration
}

func serve(config string) error {
	var c daemonConfig
	if err := json.Unmarshal([]byte(config), &c); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	return node.Run(ctx, node.Config{
		Dir: c.Dir, Mount: c.Mount, Listen: c.Listen, Peers: c.Peers, BootID: c.BootID, ReserveBytes: 1,
		Now:  func() time.Time { return time.Now().Add(c.ClockOffset) },
		Shim: []string{"/proc/self/exe", "shim"},
		Log:  slog.New(slog.NewTextHandler(os.Stderr, nil)),
	})
}

// A machine is a data directory, a mount point, and at most one daemon that runs on them.
type machine struct {
	t               *testing.T
	name, listen    string
	peers           []string
	dir, mount, log string
	scratch         string // for the scripts; it is in their PATH, and has the daemon's dcctl
	daemon          *exec.Cmd
	exited          chan struct{}
}

func newMachine(t *testing.T) *machine {
	need.Program(t, "jq", "kcat", "etcdctl", "runc", "ssh-keygen", "mkfs.ext4")
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		need.Missing(t, "the driver of loop devices")
	}
	// The name of t.TempDir can be too long for the path of the daemon's socket.
	root, err := os.MkdirTemp("", "dc-compat-")
	must(t, err)
	m := &machine{
		t: t, name: "n1", dir: root + "/node", mount: root + "/dc", log: root + "/daemon.log",
		scratch: root + "/scratch", listen: "127.0.0.1:0",
	}
	t.Cleanup(func() {
		if m.daemon != nil {
			m.stop(syscall.SIGINT)
		}
		if log, _ := os.ReadFile(m.log); t.Failed() {
			t.Logf("the end of the daemon's log:\n%s", log[max(0, len(log)-4000):])
		}
		must(t, os.RemoveAll(root))
	})
	evidence.Watch(t, root)
	must(t, os.Chmod(root, 0o755))
	must(t, os.Mkdir(m.dir, 0o700))
	must(t, os.Mkdir(m.mount, 0o755))
	must(t, os.Mkdir(m.scratch, 0o755))
	return m
}

// installDcctl copies a program to where the scripts find it, also as other users.
func (m *machine) installDcctl(program string) {
	if _, err := os.Stat(m.scratch + "/dcctl"); err != nil {
		command(m.t, "install", program, m.scratch+"/dcctl")
	}
}

// launch starts a daemon, and does not wait for it.
func (m *machine) launch(program string, args ...string) {
	m.t.Helper()
	log, err := os.OpenFile(m.log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	must(m.t, err)
	defer log.Close()
	daemon, exited := exec.Command(program, args...), make(chan struct{})
	daemon.Dir, daemon.Stdout, daemon.Stderr = m.dir, log, log
	daemon.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(m.t, daemon.Start())
	m.daemon, m.exited = daemon, exited
	go func() {
		_ = daemon.Wait() // most daemons here end by a signal
		close(exited)
	}()
}

func (m *machine) awaitTrees() {
	m.t.Helper()
	m.await("all trees answer", func() error {
		for _, tree := range []string{"data", "kv", "lock", "topics", "jobs"} {
			if _, err := os.ReadDir(filepath.Join(m.mount, tree)); err != nil {
				return err
			}
		}
		return nil
	})
}

// startToday runs today's code, and waits until the cluster knows its version.
func (m *machine) startToday(bootID string, clockOffset time.Duration) {
	m.t.Helper()
	m.launchToday(bootID, clockOffset)
	m.awaitTrees()
	m.await("the node reports today's version", func() error {
		status, err := os.ReadFile(filepath.Join(m.mount, "nodes", m.name, "status"))
		if err == nil && !bytes.Contains(status, []byte("\nversion "+node.Version+"\n")) {
			return fmt.Errorf("its status is\n%s", status)
		}
		return err
	})
}

func (m *machine) launchToday(bootID string, clockOffset time.Duration) {
	config, err := json.Marshal(daemonConfig{
		Dir: m.dir, Mount: m.mount, Listen: m.listen, Peers: m.peers, BootID: bootID, ClockOffset: clockOffset,
	})
	must(m.t, err)
	self, err := os.Executable()
	must(m.t, err)
	m.installDcctl(self)
	// A scheduled backup looks for dcctl beside the daemon.
	if err := os.Link(m.scratch+"/dcctl", m.scratch+"/dcd"); !errors.Is(err, os.ErrExist) {
		must(m.t, err)
	}
	m.launch(m.scratch+"/dcd", "daemon", string(config))
}

// finalize opens the format gate.
func (m *machine) finalize() {
	m.t.Helper()
	m.await("the upgrade is finalized", func() error {
		var out bytes.Buffer
		env := &ctl.Env{Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }}
		if ctl.Main(m.t.Context(), env, []string{"--dir", m.dir, "upgrade", "finalize"}) != ctl.ExitDone {
			return errors.New(out.String())
		}
		return nil
	})
}

func (m *machine) await(what string, check func() error) {
	m.t.Helper()
	deadline := time.After(stepTimeout)
	for err := check(); err != nil; err = check() {
		select {
		case <-m.exited:
			m.t.Fatalf("waiting until %s: the daemon ended with %v", what, m.daemon.ProcessState)
		case <-deadline:
			m.t.Fatalf("waiting until %s: %v", what, err)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// stop ends the daemon with a signal and detaches the mount that it may leave.
func (m *machine) stop(sig syscall.Signal) {
	_ = m.daemon.Process.Signal(sig) // it may have ended already
	m.awaitExit(sig)
}

func (m *machine) awaitExit(sig syscall.Signal) {
	select {
	case <-m.exited:
	case <-time.After(stepTimeout):
		m.t.Errorf("the daemon still runs %v after the signal %q", stepTimeout, sig)
		_ = m.daemon.Process.Kill()
		<-m.exited
	}
	m.daemon = nil
	_ = syscall.Unmount(m.mount, syscall.MNT_DETACH) // after a clean stop nothing is mounted
}

// run runs a script of a release in the root of the mount and returns its output.
func (m *machine) run(release, name string) string {
	m.t.Helper()
	script, err := filepath.Abs(filepath.Join(release, name+".sh"))
	must(m.t, err)
	testdata, err := filepath.Abs("testdata")
	must(m.t, err)
	ctx, cancel := context.WithTimeout(m.t.Context(), stepTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euxo", "pipefail", "-c",
		`umask 022; cd "$1"; . "$testdata/functions.sh"; . "$2"`, "bash", m.mount, script)
	cmd.Env = []string{
		"PATH=" + m.scratch + ":" + os.Getenv("PATH"), "LC_ALL=C", "TZ=UTC", "DC_DIR=" + m.dir, "DC_MOUNT=" + m.mount,
		"scratch=" + m.scratch, "testdata=" + testdata,
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	var trace bytes.Buffer
	cmd.Stderr = &trace
	out, err := cmd.Output()
	if err != nil {
		why, _ := os.ReadFile(filepath.Join(m.mount, ".dc/errors"))
		end := trace.Bytes()[max(0, trace.Len()-1000):]
		m.t.Fatalf("%s.sh: %v; its last commands:\n%s\nrecent errors:\n%.1000s", name, err, end, why)
	}
	return string(out)
}

func command(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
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
