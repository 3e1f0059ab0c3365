package driver

import (
	"fmt"
	"slices"

	"missingos/scheduler/driver/internal/mounter"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
)

// takeOwnUsers makes a task without an image the root of its owner's range (docs/design/containment.md). The owner
// keeps its numbers in that range, so the files of its plain jobs look the same in /dc and on a disk.
func (p *Process) takeOwnUsers() error {
	d, t := p.driver, p.Task()
	if err := probeUserNamespace(shim.RangeMappings(dc.FirstImageID, 0)); err != nil {
		return fmt.Errorf("own-users needs user namespaces, and this node has none (%v); see dcctl doctor", err)
	}
	// The shim has learnt both in one release.
	if err := d.probeShim(mounter.ProbeArgument, "run tasks with own-users", &d.disks.shimChecked); err != nil {
		return err
	}
	first, err := d.ranges.of(t.Owner.Uid)
	if err != nil {
		return err
	}
	p.RootID, t.RootID, p.Reusable = first, first, false
	p.UID, p.GID, p.OwnerUID, p.OwnerGID = 0, 0, t.Owner.Uid, t.Owner.Gid
	groups := slices.DeleteFunc(slices.Clone(t.Owner.Groups), func(gid uint32) bool { return gid >= dc.LastImageID })
	p.Groups = slices.Compact(slices.Sorted(slices.Values(append(groups, t.Owner.Gid))))
	t.StartUID, t.StartGID = p.HostID(p.OwnerUID), p.HostID(p.OwnerGID)
	return nil
}
