package script

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestS3(t *testing.T) {
	if testing.Short() {
		t.Skip("builds the S3 endpoint")
	}
	runS3(t, "testdata/s3")
}

// TestLongS3 uses the clients in PATH, or those that tests/tools/deps has installed.
func TestLongS3(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("kills nodes and runs outside clients; set DC_LONG=1")
	}
	clients, _ := filepath.Abs("../../bin/s3-clients/bin")
	for _, name := range []string{"aws", "rclone", "restic"} {
		if target := filepath.Join(clients, name); exists(target) {
			_ = os.Symlink(target, filepath.Join(up(t).bin, name)) // an earlier run may have made it
		}
	}
	runS3(t, "testdata/s3-long")
}

// runS3 puts dc-s3 beside the daemons, and the shell functions of the scripts into their PATH.
func runS3(t *testing.T, dir string) {
	if os.Geteuid() != 0 {
		t.Skip("the endpoint needs root")
	}
	bin := up(t).bin + "/"
	for _, cmd := range []*exec.Cmd{
		exec.Command("go", "-C", "../../cmd/dc-s3", "build", "-ldflags=-s -w", "-o", bin, "."),
		exec.Command("cp", "testdata/s3/s3.sh", bin),
	} {
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", cmd, err, out)
		}
	}
	run(t, dir, false)
}
