//go:build long

package script

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// shell runs commands in the root of node 1's mount, with a home beside the cluster, and returns their output.
func (c *cluster) shell(t *testing.T, commands string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), sessionTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-eu", "-o", "pipefail", "-c", `cd "$DC_MOUNT"; `+commands)
	var stderr strings.Builder
	cmd.Stderr, cmd.WaitDelay, cmd.SysProcAttr = &stderr, time.Second, newSession()
	cmd.Env = append(os.Environ(), "LC_ALL=C", "PATH="+c.Bin+":"+os.Getenv("PATH"), "HOME="+filepath.Dir(c.Dir),
		"DC_DIR="+c.Dir, "DC_MOUNT="+c.Mount(1))
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", commands, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

func (c *cluster) webURL(t *testing.T, node int) string {
	t.Helper()
	return c.shell(t, fmt.Sprint("dcctl local web ", node))
}

// webLink returns a link that signs the test's user in on the page of a node.
func (c *cluster) webLink(t *testing.T, node int) string {
	t.Helper()
	return c.shell(t, "dcctl web login --url "+c.webURL(t, node))
}
