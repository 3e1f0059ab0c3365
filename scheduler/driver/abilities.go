package driver

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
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
