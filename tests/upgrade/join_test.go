package upgrade

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

func TestNodesOfBothVersionsJoinAndMove(t *testing.T) {
	c := withoutNodes(t)
	token := func(version string, flags ...string) string {
		t.Helper()
		out := c.output(version, append([]string{"node", "token"}, flags...)...)
		if !regexp.MustCompile(`^dct1\.[\w-]+\n$`).MatchString(out) {
			t.Fatalf("dcctl %s node token %q prints %q, want the token alone", version, flags, out)
		}
		return strings.TrimSpace(out)
	}

	t.Log("today's code joins the release")
	first := c.add("first", oldVersion, "init")
	second := c.add("second", newVersion, "join", "--token", token(newVersion))

	t.Log("the release joins today's code")
	c.install(newVersion, first)
	c.stop(syscall.SIGTERM, first)
	c.start(first)
	c.awaitHealth(newVersion, newVersion)
	third := c.add("third", oldVersion, "join", "--token", token(oldVersion))
	c.awaitHealth(newVersion, newVersion, oldVersion)

	t.Log("all move, and each node is told of those that started before it")
	c.stop(syscall.SIGTERM, c.nodes...)
	var peers []string
	for _, m := range []*machine{third, second, first} {
		m.address = freeAddress(t)
		peers = append(peers, m.address)
		m.env = []string{"DCD_LISTEN=" + m.address, "DCD_PEER=" + strings.Join(peers, ",")}
		c.start(m)
	}
	c.awaitHealth(newVersion, newVersion, oldVersion)

	t.Log("after finalize the release is refused, and the token is not spent")
	c.install(newVersion, third)
	c.stop(syscall.SIGTERM, third)
	third.env = []string{"DCD_LISTEN=" + third.address, "DCD_PEER=" + strings.Join(peers, ",")}
	c.start(third)
	c.awaitHealth(newVersion, newVersion, newVersion)
	c.output(newVersion, "upgrade", "finalize")
	join := []string{
		"join", "--token", token(newVersion),
		"--dir", filepath.Join(c.root, "fourth"), "--name", "fourth", "--listen", freeAddress(t),
	}
	out, err := exec.Command(filepath.Join(c.root, oldVersion, "dcd"), join...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), oldVersion) {
		t.Fatalf("the release joins a finalized cluster: %v\n%s", err, out)
	}
	run(t, "", filepath.Join(c.root, newVersion, "dcd"), join...)
}
