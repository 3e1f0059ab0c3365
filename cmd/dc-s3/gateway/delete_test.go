package gateway

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"missingos/tests/need"
)

func TestAnEmptiedPrefixGoesInASharedBucket(t *testing.T) {
	if need.Program(t, "setfacl"); os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	r := newRig(t)
	run := func(command string) {
		cmd := exec.Command("sh", "-ec", command)
		cmd.Dir = r.path("")
		out, err := cmd.CombinedOutput()
		r.equal(fmt.Sprint(string(out), err), "<nil>")
	}
	r.want("200", "PUT", "/before/d/k", "")
	run("setfacl -R -m u:70001:rwX,d:u:70001:rwX,u:70002:rwX,d:u:70002:rwX .")
	r.want("200", "PUT", "/after/d/k", "")
	r.want("200", "PUT", "/special/d/k", "")
	run("chown -R 70002 *; setfacl -m u:70003:rx special")
	for _, prefix := range []string{"/before", "/after", "/special"} {
		r.want("204", "DELETE", prefix+"/d/k", "")
	}
	r.equal(r.ls(), "[d special/]")
}
