package script

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

// TestRecover runs `dcd recover` on clusters that the sessions make for themselves.
func TestRecover(t *testing.T) {
	if testing.Short() {
		t.Skip("runs clusters of its own")
	}
	run(t, "testdata/recover", false)
}

func TestRecoverLargerClusters(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("takes over a minute; set DC_LONG=1")
	}
	c := up(t)
	archive, err := txtar.ParseFile("testdata/recover-long/clusters.txtar")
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
			if err := playWithin(5*sessionTimeout, dir, env, string(session.Data), func() {}); err != nil {
				t.Error(err)
			}
		})
	}
}
