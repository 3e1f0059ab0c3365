package years

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc/unattended"
	"missingos/srv/node"
	"missingos/srv/pki"
	"missingos/srv/tree"
	"missingos/tests/cluster"
	"missingos/tests/internal/binaries"
	"missingos/tests/need"
)

const (
	members = 3
	nodes   = members + 1 // the last is a worker
	day     = 24 * time.Hour
	// A jump is less than half the lifetime of a certificate, so none expires before its renewal is due.
	jump  = 14 * day
	jumps = 53
	// timeout bounds each wait and, times five, each script.
	timeout = time.Minute
	// programsVariable names the directory of the programs, in the process that runs the nodes.
	programsVariable = "DC_YEARS_PROGRAMS"
)

func TestTwoYearsPass(t *testing.T) {
	if os.Getenv(programsVariable) == "" {
		runBesidePrograms(t)
		return
	}
	w := newWorld(t)
	w.run("first-day.sh")
	for w.fortnight = 1; w.fortnight <= jumps; w.fortnight++ {
		w.advance(jump)
		w.awaitClocksAndCertificates()
		if w.fortnight == jumps/2 {
			w.Kill(2)
			w.Restart(2)
			w.WaitWhole()
		}
		w.run("fortnight.sh")
		w.checkNoAlertOfFailingWork()
	}
	w.run("bounds.sh")
	w.awaitNoFailingWork()

	// The cluster is off until all its certificates have expired.
	for i := nodes; i >= 1; i-- {
		w.Stop(i)
	}
	w.advance(2 * pki.DefaultLifetime)
	for i := 1; i <= nodes; i++ {
		w.Restart(i)
	}
	w.WaitWhole()
	w.awaitClocksAndCertificates()
	w.run("last-day.sh")
	w.awaitNoFailingWork()
	w.Stop(w.scriptNode()) // first, because it needs a quorum to end its lock session
}

// runBesidePrograms runs the test again from a directory with dcctl, where a daemon looks for it to write backups.
// That process has its own mount namespace, so its mounts end with it.
func runBesidePrograms(t *testing.T) {
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 || testing.Short() {
		t.Skip("needs root and /dev/fuse, and takes minutes")
	}
	need.Program(t, "bash", "jq", "setpriv", "getfattr", "setfattr", "ssh-keygen", "flock")
	programs := sharedTempDir(t)
	must(t, binaries.Install(programs, binaries.Real))
	self, err := os.Executable()
	must(t, err)
	installed := filepath.Join(programs, "years.test")
	must(t, exec.Command("cp", self, installed).Run())
	cmd := exec.CommandContext(t.Context(), installed, "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=20m")
	cmd.Env = append(os.Environ(), programsVariable+"="+programs, "PATH="+programs+":"+os.Getenv("PATH"))
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	must(t, cmd.Run())
}

// sharedTempDir returns a directory that other users can enter.
func sharedTempDir(t *testing.T) string {
	dir := t.TempDir()
	must(t, os.Chmod(dir, 0o755))
	must(t, os.Chmod(filepath.Dir(dir), 0o755))
	return dir
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A world is the cluster and its time.
type world struct {
	*cluster.Cluster
	t         *testing.T
	top       string // has the mounts, the keys and the backups
	fortnight int
	ahead     atomic.Int64 // of the machine's clock

	mu   sync.Mutex
	envs map[string]*tree.Env // by the name of the node
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, top: sharedTempDir(t), envs: map[string]*tree.Env{}}
	// If only the wall clocks jumped, each node would doubt its own for up to two seconds. Requests between one that
	// has the new time and one that has not are refused.
	sinceBoot := client.BootTime
	client.BootTime = func() time.Duration { return sinceBoot() + time.Duration(w.ahead.Load()) }
	backups := filepath.Join(w.top, "backups") // they do not belong on a node's drive
	must(t, os.Mkdir(backups, 0o700))
	must(t, syscall.Mount("backups", backups, "tmpfs", 0, ""))
	t.Cleanup(func() { must(t, syscall.Unmount(backups, syscall.MNT_DETACH)) })
	observer := tree.Tree{Name: "years", Open: func(env *tree.Env) (tree.Parts, error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.envs[env.Name] = env
		return tree.Parts{}, nil
	}}
	w.Cluster = cluster.Start(t, members, cluster.Configure(func(cfg *node.Config) {
		cfg.NoMount, cfg.Mount = false, filepath.Join(w.top, filepath.Base(cfg.Dir))
		cfg.Shim = []string{filepath.Join(os.Getenv(programsVariable), "dc-shim")}
		cfg.Now, cfg.ExtraTrees = w.now, []tree.Tree{observer}
		cfg.Trees.Metrics.Interval = 2 * time.Second // so that most fortnights have a sample
	}))
	w.AddWorker()
	return w
}

func (w *world) now() time.Time { return time.Now().Add(time.Duration(w.ahead.Load())).Round(0) }

func (w *world) advance(by time.Duration) { w.ahead.Add(int64(by)) }

func (w *world) env(i int) *tree.Env {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.envs[fmt.Sprint("node", i)]
}

// await polls until check finds nothing wrong on any node.
func (w *world) await(check func(*tree.Env) error) {
	w.t.Helper()
	deadline := time.Now().Add(timeout)
	for i := 1; i <= nodes; i++ {
		for err := check(w.env(i)); err != nil; err = check(w.env(i)) {
			if time.Now().After(deadline) {
				w.t.Fatalf("fortnight %d, node %d: %v", w.fortnight, i, err)
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
}

// awaitClocksAndCertificates waits until all nodes use the new time, and have stored a certificate that outlasts the
// next jump.
func (w *world) awaitClocksAndCertificates() {
	w.t.Helper()
	w.await(func(env *tree.Env) error {
		if behind := w.now().Sub(env.Now()); behind > time.Minute || !env.ClockAgreed() {
			return fmt.Errorf("its time is %v behind", behind)
		}
		id, err := pki.LoadIdentity(env.Dir)
		if err != nil {
			return err
		}
		if left := id.Certificate().Expires().Sub(w.now()); left < jump+time.Hour {
			return fmt.Errorf("its certificate has %v left", left)
		}
		return nil
	})
}

func (w *world) checkNoAlertOfFailingWork() {
	w.t.Helper()
	for i := 1; i <= nodes; i++ {
		for _, f := range unattended.Of(w.env(i).Log).Failures() {
			if f.Lasting {
				w.t.Fatalf("fortnight %d, node %d: %+v", w.fortnight, i, f)
			}
		}
	}
}

// awaitNoFailingWork also finds the failures that have not lasted long enough for an alert.
func (w *world) awaitNoFailingWork() {
	w.t.Helper()
	w.await(func(env *tree.Env) error {
		if failures := unattended.Of(env.Log).Failures(); len(failures) > 0 {
			return fmt.Errorf("work is failing: %+v", failures)
		}
		return nil
	})
}

// scriptNode is the member on whose mount the scripts run. It changes each fortnight.
func (w *world) scriptNode() int { return 1 + w.fortnight%members }

func (w *world) run(script string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), 5*timeout)
	defer cancel()
	env, began := w.env(w.scriptNode()), time.Now()
	testdata, err := filepath.Abs("testdata")
	must(w.t, err)
	cmd := exec.CommandContext(ctx, "bash", "-c", `. "$0/functions.sh"; . "$0/$1"`, testdata, script)
	cmd.Env = append(os.Environ(), "DC_DIR="+env.Dir, "DC_MOUNT="+env.Mountpoint, "top="+w.top, "HOME="+w.top,
		fmt.Sprint("fortnight=", w.fortnight), fmt.Sprint("jumps=", jumps), fmt.Sprint("now=", w.now().Unix()),
		fmt.Sprint("timeout=", timeout.Seconds()))
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	w.t.Logf("%s: %s took %v\n%s", w.now().Format(time.DateOnly), script, time.Since(began).Round(time.Millisecond), out)
	must(w.t, err)
}
