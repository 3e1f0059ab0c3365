//go:build long

package script

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/binaries"
	"missingos/tests/need"
)

// torchPackages is the package cache that tests/tools/deps fills, so that the guide installs without a network.
const torchPackages = "/usr/local/lib/pytorch-packages"

func TestTrainingGuide(t *testing.T) {
	need.Program(t, "micromamba", "mke2fs", "ip")
	if sandbox, err := condition("sandbox"); err != nil || !sandbox || os.Geteuid() != 0 {
		need.Missing(t, fmt.Sprintf("root, and support for sandboxes (%v)", err))
	}
	if !exists(torchPackages + "/environment") {
		need.Missing(t, "the packages of PyTorch, which tests/tools/deps long fetches")
	}
	t.Parallel()
	// PyTorch listens on every address. The thread ends with the test, and its children inherit the namespace.
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c := onDisk.newCluster(t, binaries.Real, 5*time.Minute)
	c.start(t)
	followGuideWithin(t, 20*time.Minute, c, "../../docs/training.md",
		"MAMBA_OFFLINE=true", "CONDA_PKGS_DIRS=/tmp/packages,"+torchPackages)
}
