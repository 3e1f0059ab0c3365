package script

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

// TestFullNodes takes space, inodes, descriptors and write access from nodes. Each session has a cluster of its own,
// with a tmpfs for every node.
func TestFullNodes(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("runs clusters of its own, and needs root to mount their disks")
	}
	c := up(t)
	archive, err := txtar.ParseFile("testdata/full/nodes.txtar")
	if err != nil {
		t.Fatal(err)
	}
	sessions, helpers := archive.Files[:len(archive.Files)-1], archive.Files[len(archive.Files)-1]
	for _, session := range sessions {
		t.Run(session.Name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, helpers.Name), helpers.Data, 0o600); err != nil {
				t.Fatal(err)
			}
			env := []string{
				"PATH=" + c.bin + ":" + os.Getenv("PATH"), "HOME=" + dir, "TMPDIR=" + dir, "TERM=dumb", "LC_ALL=C",
				"DC_DIR=" + c.dir, fmt.Sprintf("T=%s-%d", session.Name, serial.Add(1)),
			}
			if err := playWithin(3*sessionTimeout, dir, env, string(session.Data), func() {}); err != nil {
				logs, _ := os.ReadFile(filepath.Join(dir, "logs"))
				t.Errorf("%v\n%s", err, logs)
			}
		})
	}
}
