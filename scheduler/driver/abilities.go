package driver

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
)

// Sandboxes tells whether tasks get a sandbox.
func (d *Driver) Sandboxes() bool { return d.sandbox }

// MissingControllers lists the cgroup controllers whose limits cannot be set for tasks.
func (d *Driver) MissingControllers() []string {
	var enabled []byte
	if d.group.V2 != "" {
		enabled, _ = os.ReadFile(filepath.Join(d.group.V2, "cgroup.subtree_control"))
	}
	return slices.DeleteFunc(slices.Clone(controllers), func(c string) bool {
		return d.group.V1[c] != "" || slices.Contains(strings.Fields(string(enabled)), c)
	})
}

// KernelGaps lists what the kernel lacks for the users of sandboxed tasks. Each entry has the form "fault; advice".
func (d *Driver) KernelGaps() []string {
	if err := probeUserNamespace(shim.RangeMappings(dc.FirstImageID, 0)); err != nil {
		return []string{fmt.Sprintf("the kernel gives no user namespaces (%v), so images cannot switch users; "+
			"raise the sysctl user.max_user_namespaces, and run the daemon outside any user namespace", err)}
	}
	return nil
}
