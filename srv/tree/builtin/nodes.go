package builtin

import (
	"missingos/fs/nodefs"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/meta"
	"missingos/srv/replica"
	"missingos/srv/tree"
)

// nodesTree is /dc/nodes and the service of the meta group.
func (b *set) nodesTree() tree.Tree {
	return tree.Tree{Name: "nodes", Open: func(env *tree.Env) (tree.Parts, error) {
		b.auth = newAuthService(env)
		service := meta.New(meta.Config{
			Local: func() (replica.Replica, bool) { return env.Replicas.Local(dc.MetaGroup) },
			Known: env.Map, Complaints: env.ReportedLinks, DeadAfter: b.core.DeadAfter, Log: env.Log,
			Format012: env.Format012, TopicGroups: env.Gate(topicSegments), KVGroups: env.Gate(kvSpread),
			DataGroups: env.Gate(dataSpread), Finalize: finalizeOn{env.Fanout}.step,
			Node: env.Node, IssueTime: env.IssueTime, AuthVersions: b.auth.Heartbeat, Authorize: env.Authorize,
		})
		kind := b.auth.Attach(service.Kind())
		kind.UsesReserve = true
		return tree.Parts{
			Dirs: map[string]synth.Dir{"nodes": nodefs.New(env.Meta)}, Kinds: []replica.Kind{kind},
			Guard: service.Guard(env.Auth),
		}, nil
	}}
}
