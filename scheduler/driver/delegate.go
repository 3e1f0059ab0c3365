package driver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"missingos/srv/dc"
)

// The subgroups of a service's cgroup that hold the daemon, and the commands that systemd runs after it has stopped.
// A cgroup that passes controllers on to its children cannot hold processes itself.
const (
	daemonGroup  = "daemon"
	controlGroup = ".control"
)

// Delegate moves this process into a subgroup of its v2 cgroup, which a service manager must have delegated to it. It
// returns the directory of that cgroup for Config.Cgroup, or "" if the machine has no v2 hierarchy.
// See docs/design/packaging.md#cgroups.
func Delegate() (string, error) {
	root := detect().v2
	if root == "" {
		return "", nil
	}
	own := filepath.Join(root, ownGroups()[""])
	if filepath.Base(own) == daemonGroup { // by DelegateSubgroup=, or before this process executed itself again
		return filepath.Dir(own), nil
	}
	err := os.MkdirAll(filepath.Join(own, daemonGroup), 0o755)
	if err == nil {
		err = set(filepath.Join(own, daemonGroup), "cgroup.procs", os.Getpid())
	}
	if err != nil {
		return "", dc.Wrap(err, "enter delegated cgroup", own)
	}
	return own, nil
}

// ReleaseControllers turns off the controllers below the cgroup of the systemd service that runs this process as its
// ExecStopPost command, so that the next daemon can be started in that cgroup. It does nothing in any other process.
// Tasks have only the service's limits until they are adopted.
func ReleaseControllers() error { return ReleaseControllersOf("") }

// ReleaseControllersOf is [ReleaseControllers] that first records the OOM kills in the tasks of a node's directory.
func ReleaseControllersOf(nodeDir string) error {
	root, own := detect().v2, ownGroups()[""]
	if root == "" || filepath.Base(own) != controlGroup {
		return nil
	}
	if nodeDir != "" {
		recordOOMKills(nodeDir)
	}
	return disable(filepath.Join(root, filepath.Dir(own)))
}

// disable turns off the controllers in dir and below. A controller that a child passes on cannot be turned off.
func disable(dir string) (err error) {
	for _, name := range subgroups(dir) {
		err = errors.Join(err, disable(filepath.Join(dir, name)))
	}
	enabled, _ := os.ReadFile(filepath.Join(dir, "cgroup.subtree_control"))
	for c := range strings.FieldsSeq(string(enabled)) {
		if setErr := set(dir, "cgroup.subtree_control", "-"+c); setErr != nil {
			err = errors.Join(err, fmt.Errorf("turn off the %s controller of %s: %w", c, dir, setErr))
		}
	}
	return err
}

// limitAgain restores an adopted task's limits. A restart of the service loses them: in v2 by ReleaseControllers, and
// in v1 because systemd moves all of the service's processes into the service's own groups.
func (p *Process) limitAgain() {
	if _, err := p.Group.create(p.record.Task.Spec); err != nil {
		p.driver.cfg.Log.Warn("cannot restore the limits of a task", "task", p.name, "err", err)
	}
	if p.Group.V2 == "" {
		return
	}
	for _, dir := range p.Group.old() {
		for _, pid := range members(p.Group.V2) {
			_ = set(dir, "cgroup.procs", pid) // it may have ended
		}
	}
}
