package upgrade

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
)

// The release's restore drops the gids that users have from their groups, and its backups lack the log's settings.
func TestWhatTheReleaseHasBackedUpOrRestoredIsWhole(t *testing.T) {
	c := withoutNodes(t)
	first, backup := c.add("first", oldVersion, "init"), c.root+"/backup"
	c.await("a user is made", func() error { return os.Mkdir(first.mount()+"/auth/users/ada", 0o755) })
	for _, w := range [][2]string{
		{"auth/groups/staff", "ada\n"}, {"auth/ctl", "gid staff 5000\n"}, {"log/.dc/ctl", "retention 365d\n"},
	} {
		must(t, os.WriteFile(first.mount()+"/"+w[0], []byte(w[1]), 0o644))
	}
	c.output(oldVersion, "backup", "create", backup)
	c.stop(syscall.SIGINT, first)
	restore := func(name, version string) *machine {
		c.nodes = nil
		return c.add(name, version, "restore", "--from", backup, "--reserve", "1M")
	}
	awaitLine := func(m *machine, file, line string) {
		t.Helper()
		c.await(file+" has "+line, func() error {
			text, err := os.ReadFile(m.mount() + "/" + file)
			if err == nil && !strings.Contains(string(text), line) {
				err = fmt.Errorf("it has %q", text)
			}
			return err
		})
	}

	m := restore("today", newVersion)
	awaitLine(m, "auth/users/ada/status", "group-gids 5000\n")
	awaitLine(m, "log/.dc/ctl", "retention unlimited\n")
	awaitLine(m, "log/.dc/stat", "the restored backup lacks the log's settings")
	c.stop(syscall.SIGINT, m)

	m = restore("earlier", oldVersion)
	awaitLine(m, "auth/users/ada/status", "uid ")
	if text, _ := os.ReadFile(m.mount() + "/auth/users/ada/status"); strings.Contains(string(text), "group-gids") {
		t.Fatal("the release has kept the gid, so there is nothing to repair")
	}
	for _, version := range []string{newVersion, oldVersion} { // the repair needs no finalizing, and stays
		c.stop(syscall.SIGINT, m)
		c.install(version, m)
		c.start(m)
		awaitLine(m, "auth/users/ada/status", "group-gids 5000\n")
	}
}
