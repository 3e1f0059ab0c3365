//go:build long

package upgrade

import (
	"bufio"
	"context"
	"errors"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

func TestUpgradeGoBackAndFinalizeUnderLoad(t *testing.T) {
	c := newCluster(t)
	first, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
	l := startLoad(c)
	l.goesOn()
	c.refused("first runs 0.11.0, second runs 0.11.0, third runs 0.11.0", "upgrade", "finalize")
	c.refused("the daemon is older than 0.12", "backup", "create", c.root+"/refused")

	t.Log("forward, node by node")
	c.upgradeAll(func(next *machine) {
		l.goesOn()
		c.refused(next.name+" runs 0.11.0", "upgrade", "finalize")
	})
	l.goesOn()
	c.checkNotFinalized()
	l.backUpAndRestore()

	t.Log("back on one node, and forward again")
	c.install(oldVersion, second)
	c.output(newVersion, "node", "restart", second.name)
	c.awaitHealth(newVersion, oldVersion, newVersion)
	l.goesOn()
	c.refused("second runs 0.11.0", "upgrade", "finalize")
	c.checkCertificatesWait(second)
	c.refused("node second runs a version before 0.12", "backup", "create", c.root+"/refused")
	c.refused("cannot be asked to restart", "node", "restart", second.name)
	c.install(newVersion, second)
	c.stop(syscall.SIGTERM, second)
	c.refused("second runs 0.11.0", "upgrade", "finalize")
	c.start(second)
	c.awaitHealth(newVersion, newVersion, newVersion)
	l.goesOn()

	t.Log("a refused finalize, then back on all nodes at once: a leader of 0.11 finds only records of today's code")
	c.stop(syscall.SIGKILL, third)
	c.refused("third does not answer", "upgrade", "finalize")
	l.checkTaskWasLeftRunning()
	c.stop(syscall.SIGTERM, first, second)
	c.install(oldVersion, c.nodes...)
	for _, m := range c.nodes {
		c.start(m)
	}
	c.awaitHealth(oldVersion, oldVersion, oldVersion)
	l.goesOn()
	// Without a quorum the task's lease could not be renewed. If that lasted too long, the task was started again.
	l.starts = min(l.taskStarts(), 2)
	l.verify()

	t.Log("forward again, and finalize")
	c.upgradeAll(func(*machine) {})
	c.checkNotFinalized()
	c.output(newVersion, "upgrade", "finalize")
	c.checkRotation()
	must(t, os.Mkdir(first.mount()+"/auth/users/ada", 0o755))
	run(t, first.mount(), "sh", "-c", membersJob)
	for _, m := range c.nodes {
		must(t, os.Chmod(m.mount()+"/kv/load", 0o750))
	}
	l.goesOn()
	c.checkOldIsRefused(third)

	t.Log("a rolling restart that is interrupted, and run again")
	c.rollingRestart(func(line string, interrupt func()) {
		if strings.Contains(line, "restarting third") {
			interrupt()
		}
	})
	c.output(newVersion, "node", "restart", "--rolling")
	c.awaitHealth(newVersion, newVersion, newVersion)
	l.goesOn()
	l.stopWriters()
	l.verify()
	alarm := regexp.MustCompile(`(?m)^.*(ROLLED BACK|REPLICA IS WRONG|panic:|fatal error|damaged).*$`)
	for _, m := range c.nodes {
		if line := alarm.FindString(l.read(m.log())); line != "" {
			t.Errorf("%s has logged: %s", m.name, line)
		}
	}
}

// membersJob runs a task on each node by its role, also on those that registered with a leader of the release.
const membersJob = `for node in first second third; do
	echo "{name: role-$node, command: 'true', constraints: [role == member, node == $node]}" > jobs/new &&
		timeout 60 cat jobs/role-$node/wait | grep succeeded || exit
done`

// upgradeAll installs today's code everywhere, and restarts each daemon of the release when dcctl asks for it.
func (c *cluster) upgradeAll(before func(*machine)) {
	c.t.Helper()
	c.install(newVersion, c.nodes...)
	finished := c.rollingRestart(func(line string, _ func()) {
		for _, m := range c.nodes {
			if strings.Contains(line, m.name+" runs 0.11.0, which cannot be asked") {
				before(m)
				c.stop(syscall.SIGTERM, m)
				c.start(m)
			}
		}
	})
	if !finished {
		c.t.Fatal("the rolling restart has failed")
	}
	c.awaitHealth(newVersion, newVersion, newVersion)
}

// rollingRestart passes each line of the command's progress to an operator, and tells whether it has succeeded.
func (c *cluster) rollingRestart(operator func(line string, interrupt func())) bool {
	c.t.Helper()
	cmd := c.dcctl(c.t.Context(), newVersion, "node", "restart", "--rolling")
	progress, err := cmd.StderrPipe()
	must(c.t, err)
	cmd.Stdout = cmd.Stderr
	must(c.t, cmd.Start())
	for lines := bufio.NewScanner(progress); lines.Scan(); {
		c.t.Log(lines.Text())
		operator(lines.Text(), func() { must(c.t, cmd.Process.Signal(os.Interrupt)) })
	}
	return cmd.Wait() == nil
}

func (c *cluster) checkNotFinalized() {
	c.t.Helper()
	const next = "dcctl upgrade finalize"
	for _, m := range c.nodes {
		err := os.Chmod(m.mount()+"/kv/load", 0o750)
		why, _ := os.ReadFile(m.mount() + "/.dc/errors")
		if !errors.Is(err, syscall.EOPNOTSUPP) || !strings.Contains(string(why), next) {
			c.t.Fatalf("a new feature on %s: got %v and the errors\n%s", m.name, err, why)
		}
		if err := os.Mkdir(m.mount()+"/auth/users/ada", 0o755); !errors.Is(err, syscall.EOPNOTSUPP) {
			c.t.Fatalf("a user on %s: got %v", m.name, err)
		}
		run(c.t, m.mount(), "ls", "-l", ".", "auth", "svc")
	}
	c.refused(next, "node", "token", "--role", "worker")
	if out := c.output(newVersion, "status"); !strings.Contains(out, next) {
		c.t.Fatalf("the status does not name the next step:\n%s", out)
	}
	const want = `{"format_version":"0.11.0","finalized":false,`
	if out := c.output(newVersion, "upgrade", "status", "--json"); !strings.HasPrefix(out, want) {
		c.t.Fatalf("got %s, want %s", out, want)
	}
}

// checkOldIsRefused tries the release on a finalized node.
func (c *cluster) checkOldIsRefused(m *machine) {
	c.t.Helper()
	c.install(oldVersion, m)
	c.refused("the installed dcd is version 0.11.0", "node", "restart", m.name)
	c.stop(syscall.SIGTERM, m)
	c.refused("third is down|third does not answer", "node", "restart", "--rolling", "--timeout", "1s")
	content := func() string {
		return run(c.t, m.dir(), "sh", "-c", "find . -type f ! -path ./lock -exec cksum {} + | sort")
	}
	before := content()
	ctx, cancel := context.WithTimeout(c.t.Context(), stepTimeout)
	defer cancel()
	old := m.command(ctx)
	if out, err := old.CombinedOutput(); err == nil ||
		!strings.Contains(string(out), "is of a later version: run that") {
		c.t.Fatalf("the release on a finalized node: %v\n%s", err, out)
	}
	if after := content(); after != before {
		c.t.Fatalf("the release has changed the directory from\n%s\nto\n%s", before, after)
	}
	c.install(newVersion, m)
	c.start(m)
}
