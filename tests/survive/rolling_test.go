package survive

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
	"missingos/tests/internal/netns"
	"missingos/tests/need"
)

const rollingRestarts = 10

// A load is a part of testdata/rolling.sh that runs until it is told to stop.
type load struct {
	name  string
	ended chan error
}

func TestRollingRestartsAreNotNoticed(t *testing.T) {
	if testing.Short() {
		t.Skip("it runs real daemons")
	}
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	t.Parallel()
	c := daemons.Start(t, binaries.Real, os.Getenv("DC_SURVIVE_BIN"))
	script, err := filepath.Abs("testdata/rolling.sh")
	must(t, err)
	part := func(name string) *exec.Cmd {
		cmd := c.Nets[0].Command(script, name)
		cmd.Dir, cmd.WaitDelay, cmd.SysProcAttr = c.Dir, time.Second, &syscall.SysProcAttr{Setpgid: true}
		cmd.Env = append(os.Environ(), "PG="+postgresBin(t), "DB="+netns.Address(3), "DCCTL="+c.Program("dcctl"))
		for node := 1; node <= daemons.Nodes; node++ {
			cmd.Env = append(cmd.Env, fmt.Sprintf("N%d=%s", node, daemons.Mount(c.Dir, node)))
		}
		return cmd
	}
	run := func(name string) error {
		if out, err := part(name).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", name, err, out)
		}
		return nil
	}
	must(t, run("prepare"))
	c.Await("the services", func() error { return run("ready") })
	var loads []load
	for _, name := range []string{"pgbench", "build", "queue", "locks", "services"} {
		loads = append(loads, startLoad(t, name, part(name)))
	}
	for round := range rollingRestarts {
		awaitSteps(c, loads)
		began := time.Now()
		if round%2 == 0 {
			_, err := c.Dcctl(1, "node", "restart", "--rolling")
			must(t, err)
		} else {
			c.RestartEach()
		}
		t.Logf("rolling restart %d took %v", round+1, time.Since(began).Round(time.Second))
	}
	awaitSteps(c, loads)
	must(t, os.WriteFile(filepath.Join(c.Dir, "stop"), nil, 0o644))
	for _, l := range loads {
		select {
		case err := <-l.ended:
			must(t, err)
		case <-time.After(daemons.WaitTimeout):
			t.Fatalf("%s does not end", l.name)
		}
	}
	must(t, run("starts"))
}

// startLoad starts a load, for which any output is an error.
func startLoad(t *testing.T, name string, cmd *exec.Cmd) load {
	l := load{name, make(chan error, 1)}
	var output strings.Builder
	cmd.Stdout, cmd.Stderr = &output, &output
	must(t, cmd.Start())
	t.Cleanup(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }) // it has ended, unless the test fails
	go func() {
		err := cmd.Wait()
		if err != nil || output.Len() > 0 {
			err = errors.Join(fmt.Errorf("%s: %s", name, &output), err)
		}
		l.ended <- err
	}()
	return l
}

// awaitSteps waits until each load has made another step.
func awaitSteps(c *daemons.Cluster, loads []load) {
	steps := func(l load) int {
		text, _ := os.ReadFile(filepath.Join(c.Dir, l.name)) // it is missing before the first step
		return len(text)
	}
	before := map[load]int{}
	for _, l := range loads {
		before[l] = steps(l)
	}
	for _, l := range loads {
		c.Await("a step of "+l.name, func() error {
			if len(l.ended) > 0 {
				c.T.Fatalf("%s has ended: %v", l.name, <-l.ended)
			} else if steps(l) == before[l] {
				return errors.New("it makes none")
			}
			return nil
		})
	}
}
