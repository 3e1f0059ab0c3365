// Package binaries builds dcd, dcctl and dc-shim for tests, with their real timeouts or with all of them shortened by
// one factor.
//
// The factor is applied to the source on its way to the compiler (go build -overlay). So timeouts stay constants, a new
// one is scaled without being registered, and a released daemon has no setting that could make its leases shorter than
// its peers believe. All daemons of a cluster must have the same scale.
package binaries

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// A Scale is the number by which timeouts are divided.
type Scale int

const (
	Real Scale = 1
	// Fast is as far as timeouts can be shortened before a busy machine misses them without any fault.
	Fast Scale = 2
)

// Of returns how long a timeout of the programs is at this scale.
func (s Scale) Of(d time.Duration) time.Duration { return d / time.Duration(s) }

// Install copies the programs into dir, which it creates. They are built below bin/test, once for all test processes.
func Install(dir string, scale Scale) error {
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "missingos").Output()
	if err != nil {
		return fmt.Errorf("find the module: %w", err)
	}
	root := strings.TrimSpace(string(out))
	work := filepath.Join(root, "bin", "test", fmt.Sprint("scale-", scale))
	if err := os.MkdirAll(work, 0o755); err != nil {
		return err
	}
	lock, err := os.Open(work)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", work, err)
	}

	programs := filepath.Join(work, "programs")
	build := []string{"go", "build", "-ldflags=-w", "-o", programs + "/"}
	if scale != Real {
		overlay, err := writeOverlay(root, work, scale)
		if err != nil {
			return err
		}
		build = append(build, "-overlay", overlay)
	}
	if err := run(root, append(build, "./cmd/...")...); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	// If this process wrote the files, a child that it forks meanwhile would keep them busy (ETXTBSY).
	return run("", "cp", "-r", programs+"/.", dir)
}

func run(dir string, args ...string) error {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}
