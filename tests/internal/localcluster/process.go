package localcluster

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/admit"
)

// InOwnProcess runs the test again in a process of its own, with the namespaces of unshare, and tells whether this is
// that run. It runs beside other tests unless they share the cluster of dirVariable (see [Start]).
//
// Tests with mounts cannot share a process: a child that one of them starts closes the files that the others have open,
// and waits for their paused daemons.
func InOwnProcess(t *testing.T, dirVariable string, unshare uintptr) bool {
	const inside = "DC_TEST_IN_OWN_PROCESS"
	if os.Getenv(inside) != "" {
		return true
	}
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	if os.Getenv(dirVariable) == "" {
		t.Parallel()
	}
	again := exec.Command(os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$")
	again.Env, again.SysProcAttr = append(os.Environ(), inside+"=1"), &syscall.SysProcAttr{Unshareflags: unshare}
	admit.Child(t, again)
	if deadline, ok := t.Deadline(); ok { // it times out first, so that it keeps its evidence and its output is shown
		again.Args = append(again.Args, "-test.timeout", max(time.Until(deadline)-10*time.Second, time.Second).String())
	}
	out, err := again.CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Fatal(err)
	}
	return false
}
