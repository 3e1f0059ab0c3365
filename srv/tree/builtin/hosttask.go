package builtin

import (
	"missingos/fs"
	"missingos/fs/synth"
	"missingos/srv/tree"
)

// hostTasks tells the node's mount which of its callers belong to tasks without a sandbox, which have no login. In mode
// open on a member they are local users like any other.
func (b *set) hostTasks(env *tree.Env) func(*fs.Config) {
	find := func(pid uint32) *synth.Guest {
		if !env.Worker && !env.Auth.Rules().Enforce() {
			return nil
		}
		t := b.tasks.HostTask(pid)
		if t == nil {
			return nil
		}
		return &synth.Guest{Job: t.Job, UID: t.Owner.Uid, GID: t.Owner.Gid, Groups: t.Owner.Groups, Via: t.Via}
	}
	return func(c *fs.Config) { c.HostTask = find }
}
