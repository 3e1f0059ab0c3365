package upgrade

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

func TestARecoveryWritesNothingThatTheReleaseCannotRead(t *testing.T) {
	c := newCluster(t)
	first, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
	content := strings.Repeat("kept\n", 10_000)
	files := []string{first.mount() + "/kv/t/row", first.mount() + "/lock/value", first.mount() + "/data/file"}
	write := func() {
		for _, path := range files {
			c.await("writing "+path, func() error { return os.WriteFile(path, []byte(content), 0o600) })
		}
	}
	readAndWrite := func() {
		for _, path := range files {
			var got []byte
			c.await("reading "+path, func() (err error) { got, err = os.ReadFile(path); return err })
			if string(got) != content {
				t.Fatalf("%s has %d bytes that differ from the %d written", path, len(got), len(content))
			}
		}
		content += "more\n"
		write()
	}
	must(t, os.Mkdir(first.mount()+"/kv/t", 0o755))
	c.stop(syscall.SIGTERM, third) // the first now has every write
	write()
	c.stop(syscall.SIGKILL, first, second)

	c.install(newVersion, first)
	out := run(t, "", first.home+"/dcd", "recover", "--dir", first.dir(), "--yes")
	if !strings.Contains(out, "may lose") {
		t.Errorf("the report names no group that may lose writes:\n%s", out)
	}
	for _, version := range []string{newVersion, oldVersion, newVersion} {
		if first.daemon != nil {
			c.stop(syscall.SIGTERM, first)
		}
		c.install(version, first)
		c.start(first)
		readAndWrite()
	}
	c.await("finalizing", func() error { return c.dcctl(t.Context(), newVersion, "upgrade", "finalize").Run() })
	c.await("rotating", func() error { return c.dcctl(t.Context(), newVersion, "cert", "rotate").Run() })
	readAndWrite()
}
