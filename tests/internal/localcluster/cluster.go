// Package localcluster runs the daemons of `dcctl local up` for a test.
package localcluster

import (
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

	"missingos/tests/internal/admit"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
)

// A Cluster is a directory of `dcctl local`.
type Cluster struct {
	Bin, Dir string
	Env      []string // more variables for dcctl, and for the daemons that it starts
	// NewSession runs dcctl in a session of its own. A Ctrl-C of the test then does not reach it.
	NewSession bool
}

// Start starts a cluster that is gone after the test, except for its files after a failure. If the environment has
// dirVariable, it names the directory of a running cluster to use instead, with the programs in PATH.
func Start(t *testing.T, nodes int, dirVariable string) *Cluster {
	t.Helper()
	if dir := os.Getenv(dirVariable); dir != "" {
		dcctl, err := exec.LookPath("dcctl")
		if err != nil {
			t.Fatal(err)
		}
		evidence.Watch(t, dir)
		return &Cluster{Bin: filepath.Dir(dcctl), Dir: dir}
	}
	tmp, err := os.MkdirTemp("", "dc-local-")
	if err != nil {
		t.Fatal(err)
	}
	c := &Cluster{Bin: filepath.Join(tmp, "bin"), Dir: filepath.Join(tmp, "c")}
	evidence.Watch(t, tmp) // for a failure to stop
	t.Cleanup(func() {
		if out, err := c.Dcctl("local", "down"); err != nil {
			t.Errorf("dcctl local down: %v\n%s", err, out)
		}
		for n := 1; n <= nodes; n++ {
			_ = exec.Command("umount", "-l", c.Mount(n)).Run() // in case it is left
		}
		if t.Failed() {
			t.Logf("the cluster's files are left in %s", tmp)
		} else if err := os.RemoveAll(tmp); err != nil {
			t.Error(err)
		}
	})
	if err := binaries.Install(c.Bin, binaries.Real); err != nil {
		t.Fatal(err)
	}
	admit.Cluster(t, tmp)
	evidence.Watch(t)
	if err := c.Up(nodes); err != nil {
		t.Fatal(err)
	}
	return c
}

// Up creates the nodes and starts them.
func (c *Cluster) Up(nodes int) error {
	if out, err := c.Dcctl("local", "up", "--nodes", strconv.Itoa(nodes), "--mount", c.Mount(1)); err != nil {
		return fmt.Errorf("dcctl local up: %w\n%s\n%s", err, out, c.Logs())
	}
	return nil
}

// Mount returns where a node is mounted. Nodes count from 1.
func (c *Cluster) Mount(node int) string {
	if node == 1 {
		return filepath.Join(c.Dir, "dc")
	}
	return filepath.Join(c.Dir, "n"+strconv.Itoa(node), "dc")
}

// Dcctl runs dcctl on the cluster's directory, and returns both of its outputs.
func (c *Cluster) Dcctl(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(c.Bin, "dcctl"), args...)
	cmd.Env = slices.Concat(os.Environ(), c.Env, []string{"DC_DIR=" + c.Dir})
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setsid: c.NewSession}, time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// Logs is for the text of a failure: the ends of the daemons' logs, also of clusters that a script made beside c.
func (c *Cluster) Logs() string {
	var b strings.Builder
	files, _ := filepath.Glob(c.Dir + "*/n*/dcd.log")
	for _, file := range files {
		log, _ := os.ReadFile(file)
		all := strings.Split(strings.TrimSpace(string(log)), "\n")
		fmt.Fprintf(&b, "--- the end of %s\n%s\n", file, strings.Join(all[max(0, len(all)-30):], "\n"))
	}
	return b.String()
}
