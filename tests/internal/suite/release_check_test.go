package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"missingos/tests/need"
)

func TestTheReleaseCheckResumesOnlyAtTheSameCommit(t *testing.T) {
	need.Program(t, "git", "make")
	script, err := filepath.Abs("../../tools/release-check")
	must(t, err)
	dir := t.TempDir()
	makefile := "a b:\n\tprintf '$@$(SHARD) ' >>bin/ran\n\ttest ! -e bin/$@-fails\n"
	must(t, os.WriteFile(dir+"/Makefile", []byte(makefile), 0o644))
	const commit = "git add . && git -c user.name=test -c user.email=test@example.com commit -qm change"
	for _, step := range []struct {
		before, ran string
		passes      bool
	}{
		{"git init -q; echo bin >.gitignore; mkdir bin; touch bin/a-fails; " + commit, "a b1/2 b2/2 ", false},
		{"rm bin/a-fails; mkdir -p p/testdata/fuzz; touch p/testdata/fuzz/input", "a ", true},
		{`grep -q '^FAILED a ' bin/release-check/$(git rev-parse HEAD)/results`, "", true},
		{"touch uncommitted", "", false},
		{commit, "a b1/2 b2/2 ", true},
	} {
		cmd := exec.Command("sh", "-ec", step.before+`; : >bin/ran; "$0" a b:SHARD=1/2 b:SHARD=2/2`, script)
		cmd.Dir = dir
		cmd.Env = append(cmd.Environ(), "GIT_CONFIG_GLOBAL=/dev/null")
		out, err := cmd.CombinedOutput()
		if ran, _ := os.ReadFile(dir + "/bin/ran"); string(ran) != step.ran || (err == nil) != step.passes {
			t.Fatalf("got %q and %v, want %+v\n%s", ran, err, step, out)
		}
	}
}
