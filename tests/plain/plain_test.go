package main

import (
	"errors"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"testing"
	"time"

	"missingos/tests/internal/localcluster"
	"missingos/tests/need"
)

func TestSystemCalls(t *testing.T) {
	dir := programDir(t)
	run(t, "env", "CGO_ENABLED=0", "go", "build", "-o", dir+"/plain", ".")
	run(t, dir+"/plain", "-mount", startCluster(t, 2), "-run", "/sys-")
}

func TestWholeTable(t *testing.T) {
	dir := programDir(t)
	need.Program(t, "bash", "dash", "busybox", "coreutils", "tar", "rsync", "sftp", "/usr/lib/openssh/sftp-server",
		"/usr/bin/python3", "node", "java", "javac", "rustc", "gcc")
	run(t, "./build", dir)
	run(t, dir+"/plain", "-mount", startCluster(t, 2))
}

func needDaemons(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("runs real daemons, and needs root")
	}
}

// programDir returns a directory that tasks see. They have a /tmp of their own.
func programDir(t *testing.T) string {
	needDaemons(t)
	dir, err := os.MkdirTemp("/var/tmp", "dc-plain-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func startCluster(t *testing.T, nodes int) (mount string) {
	return localcluster.Start(t, nodes, "DC_PLAIN_DIR").Mount(1)
}

func run(t *testing.T, argv ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = t.Output(), t.Output(), 10*time.Second
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s: %v", cmd, err)
	}
}

func TestVerdicts(t *testing.T) {
	refusal := errors.New("invalid argument")
	for name, c := range map[string]struct {
		got  result
		want outcome
	}{
		"the new value":           {compare("new", nil, "old", "new"), right},
		"a cut value":             {compare("ne", nil, "old", "new"), wrong},
		"a read that fails":       {compare("", refusal, "old"), failed},
		"a read that hangs":       {compare("old", errHung, "old"), wrong},
		"a write":                 {compareWrite("old", "new", "new", false, nil), right},
		"a lost write":            {compareWrite("old", "old", "new", false, nil), wrong},
		"a write that fails":      {compareWrite("old", "old", "new", false, refusal), failed},
		"half a write":            {compareWrite("old", "n", "new", false, refusal), wrong},
		"a refusal":               {compareWrite("old", "old", "", true, refusal), right},
		"a silent refusal":        {compareWrite("old", "old", "", true, nil), silent},
		"no refusal":              {compareWrite("old", "bad", "", true, nil), wrong},
		"a refusal that destroys": {compareWrite("old", "", "", true, refusal), wrong},
		"a refusal that hangs":    {compareWrite("old", "old", "", true, errHung), wrong},
	} {
		if c.got.outcome != c.want {
			t.Errorf("%s: got %v, want %v", name, c.got, c.want)
		}
	}
}

func TestEveryExpectationHasACell(t *testing.T) {
	used := map[expectation]bool{}
	for _, g := range slices.Concat(newTable(options{cells: regexp.MustCompile("")}).phases...) {
		for _, c := range g.cells {
			used[expectationOf(c.name)] = true
		}
	}
	for _, e := range expectations {
		if !used[e] {
			t.Errorf("%v decides no cell", e.cells)
		}
	}
}
