package builtin

import (
	"missingos/fs"
	"missingos/fs/synth"
	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/tree"
)

// hostTasks tells the node's mount which of its callers belong to tasks without a sandbox, which have no login. In mode
// open on a member they are local users like any other, unless a rule or somebody's login would then make a difference.
func (b *set) hostTasks(env *tree.Env) func(*fs.Config) {
	find := func(pid uint32) *synth.Guest {
		b.dataFS.AwaitHostTasks() // or a call that has waited for this daemon would be a local user's
		rules := env.Auth.Rules()
		if !env.Worker && rules == nil {
			return nil
		}
		always := env.Worker || rules.Enforce() || env.Auth.HasLogins()
		t := b.tasks.HostTask(pid, func(t *driver.Task) bool {
			return always || !rules.Free(dc.Principal{UID: t.Owner.Uid, Node: env.Node, Job: t.Job, Via: t.Via}, "")
		})
		if t == nil {
			return nil
		}
		return &synth.Guest{Job: t.Job, UID: t.Owner.Uid, GID: t.Owner.Gid, Groups: t.Owner.Groups, Via: t.Via}
	}
	return func(c *fs.Config) {
		c.HostTask, c.HostTimers, c.HostLease = find, b.tasks.HostTimers, b.tasks.HostLease
	}
}
