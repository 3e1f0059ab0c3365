package driver

import (
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// Principal returns who the task is in /dc, confined to the mounts of its spec. It is for requests that the daemon
// makes for the task, which do not pass through the task's own tree.
func (t *Task) Principal() dc.Principal {
	var via dc.Delegation
	if t.Via != nil {
		via = *t.Via
	}
	via.Narrowed, via.Only = len(t.Spec.Mounts) > 0, work.Grants(t.Spec.Mounts)
	return dc.Principal{UID: t.Owner.Uid, GID: t.Owner.Gid, Groups: t.Owner.Groups, Job: t.Job, Via: &via}
}
