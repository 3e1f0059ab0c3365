package upgrade

import (
	"bufio"
	"context"
	"fmt"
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
	c.refused(fmt.Sprintf("first runs %[1]s, second runs %[1]s, third runs %[1]s", oldVersion), "upgrade", "finalize")
	l.backUpAndRestore(oldVersion)

	t.Log("forward, node by node")
	c.install(newVersion, c.nodes...)
	for _, m := range c.nodes {
		c.refused(m.name+" runs "+oldVersion, "upgrade", "finalize")
		c.output(newVersion, "node", "restart", m.name)
		l.goesOn()
	}
	c.awaitHealth(newVersion, newVersion, newVersion)
	c.checkNotFinalized()
	l.backUpAndRestore(newVersion)

	t.Log("back on one node, and forward again")
	c.install(oldVersion, second)
	c.output(newVersion, "node", "restart", second.name)
	c.awaitHealth(newVersion, oldVersion, newVersion)
	l.goesOn()
	c.refused("second runs "+oldVersion, "upgrade", "finalize")
	c.checkOldDcctlDoesNotFinalize(second)
	c.checkRotation()
	c.install(newVersion, second)
	c.stop(syscall.SIGTERM, second)
	c.refused("second runs "+oldVersion, "upgrade", "finalize")
	c.start(second)
	c.awaitHealth(newVersion, newVersion, newVersion)
	l.goesOn()

	t.Log("a refused finalize, then back on all nodes at once: the release finds only records of today's code")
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
	c.install(newVersion, c.nodes...)
	c.output(oldVersion, "node", "restart", "--rolling")
	c.awaitHealth(newVersion, newVersion, newVersion)
	c.checkNotFinalized()
	c.output(newVersion, "upgrade", "finalize")
	c.checkFormat(`{"format_version":"` + newVersion + `","finalized":true,`)
	run(t, first.mount(), "sh", "-c", membersJob)
	for _, m := range c.nodes {
		must(t, os.WriteFile(m.mount()+"/jobs/new", []byte(spec013), 0o644))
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

	t.Log("the oldest files, which the release has written, move to a new group")
	c.output(newVersion, "data", "spread", "--groups", "2")
	c.output(newVersion, "data", "move", strings.TrimSpace(c.output(newVersion, "data", "split", "0", "20")), "data/1")
	l.verify()
	alarm := regexp.MustCompile(`(?m)^.*(ROLLED BACK|REPLICA IS WRONG|panic:|fatal error|damaged).*$`)
	for _, m := range c.nodes {
		if line := alarm.FindString(l.read(m.log())); line != "" {
			t.Errorf("%s has logged: %s", m.name, line)
		}
	}
}

// spec013 has a key that needs the formats of 0.13.
const spec013 = "command: [date]\noom: fail\n"

// membersJob runs a task on each node by its role, also on those that registered with a leader of the release.
const membersJob = `for node in first second third; do
	echo "{name: role-$node, command: 'true', constraints: [role == member, node == $node]}" > jobs/new &&
		timeout 60 cat jobs/role-$node/wait | grep succeeded || exit
done`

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

// checkNotFinalized also uses features of the release, which must stay on.
func (c *cluster) checkNotFinalized() {
	c.t.Helper()
	for _, m := range c.nodes {
		must(c.t, os.Chmod(m.mount()+"/kv/load", 0o750))
		must(c.t, os.Mkdir(m.mount()+"/auth/users/ada", 0o755))
		must(c.t, os.Remove(m.mount()+"/auth/users/ada"))
		must(c.t, os.WriteFile(m.mount()+"/jobs/new", []byte(spec013), 0o644))
	}
	c.output(newVersion, "group", "replicas", "3") // needs the formats of 0.14
	if out := c.output(newVersion, "status"); !strings.Contains(out, "dcctl upgrade finalize") {
		c.t.Fatalf("the status does not name the next step:\n%s", out)
	}
	c.checkFormat(`{"format_version":"` + oldVersion + `","finalized":false,`)
}

func (c *cluster) checkFormat(want string) {
	c.t.Helper()
	for _, m := range c.nodes {
		if out := c.output(newVersion, "upgrade", "status", "--json", "--dir", m.dir()); !strings.HasPrefix(out, want) {
			c.t.Fatalf("%s: got %s, want %s", m.name, out, want)
		}
	}
}

// checkOldDcctlDoesNotFinalize asks without today's dcctl, which looks at the versions itself. Only old runs the
// release.
func (c *cluster) checkOldDcctlDoesNotFinalize(old *machine) {
	c.t.Helper()
	for _, leader := range []*machine{old, c.nodes[0]} {
		c.output(newVersion, "group", "move", "meta", "--leader", leader.name)
		out, err := c.dcctl(c.t.Context(), oldVersion, "upgrade", "finalize").CombinedOutput()
		if err == nil || !strings.Contains(string(out), old.name+" runs "+oldVersion) {
			c.t.Fatalf("with the leader %s: got %v, %s; want a refusal", leader.name, err, out)
		}
	}
	c.output(newVersion, "group", "move", "meta", "--auto")
	c.checkFormat(`{"format_version":"` + oldVersion + `","finalized":false,`)
}

// checkOldIsRefused tries the release on a finalized node.
func (c *cluster) checkOldIsRefused(m *machine) {
	c.t.Helper()
	c.install(oldVersion, m)
	c.refused("the installed dcd is version "+oldVersion, "node", "restart", m.name)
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
		!strings.Contains(string(out), "writes the formats of "+newVersion+": install that version") {
		c.t.Fatalf("the release on a finalized node: %v\n%s", err, out)
	}
	if after := content(); after != before {
		c.t.Fatalf("the release has changed the directory from\n%s\nto\n%s", before, after)
	}
	c.install(newVersion, m)
	c.start(m)
}
