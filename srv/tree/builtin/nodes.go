package builtin

import (
	"context"

	"missingos/fs/nodefs"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/internal/address"
	"missingos/srv/meta"
	"missingos/srv/replica"
	"missingos/srv/tree"
	"missingos/storage/command"
)

// nodesTree is /dc/nodes and the service of the meta group.
func (b *set) nodesTree() tree.Tree {
	return tree.Tree{Name: "nodes", Open: func(env *tree.Env) (tree.Parts, error) {
		b.auth = newAuthService(env)
		service := meta.New(meta.Config{
			Local: func() (replica.Replica, bool) { return env.Replicas.Local(dc.MetaGroup) },
			Known: env.Map, Complaints: env.ReportedLinks, DeadAfter: b.core.DeadAfter, Log: env.Log,
			Formats:  env.Gates(),
			Finalize: finalizeOn{env.Fanout}.step,
			Node:     env.Node, IssueTime: env.IssueTime, AuthVersions: b.auth.Heartbeat, Authorize: env.Authorize,
			EndTrash: b.endTrash, Removed: env.Removed,
			LastCopies: func(ctx context.Context, r meta.Removal) error { // of all users, whoever asks
				return b.lastCopies(dc.WithPrincipal(ctx, dc.System(env.Node)), env.Meta, r)
			},
			BeforeRemoval: func(ctx context.Context, n dc.NodeID, by dc.Principal) error {
				if by.Node == n && !by.Daemon() { // that node would audit the outcome too late
					env.Audit(dc.AuditEvent{Who: by, Act: "remove the caller's node", Result: "started"})
				}
				return b.logService.BeforeRemoval(dc.WithPrincipal(ctx, dc.System(env.Node)), n)
			},
			HandOver: func(ctx context.Context, n dc.NodeID) { b.addresses.HandOver(ctx, n) },
			MayDecommission: func(ctx context.Context, n dc.NodeID) error {
				return b.mayDecommission(dc.WithPrincipal(ctx, dc.System(env.Node)), env.Meta, n)
			},
		})
		kind := b.withAddresses(env, b.auth.Attach(service.Kind()))
		kind.UsesReserve = true
		return tree.Parts{
			Dirs:  map[string]synth.Dir{"nodes": nodefs.NewWithAddresses(env.Meta, address.Client{Env: env})},
			Kinds: []replica.Kind{kind}, Guard: service.Guard(env.Auth),
		}, nil
	}}
}

// endTrash uses the trees of tables and topics, which are open before any group has a leader.
func (b *set) endTrash(ctx context.Context, d *command.MetaDescriptor) error {
	if d.Kind == dc.KindTopic {
		return b.topics.EndTrash(ctx, d)
	}
	return b.tables.EndTrash(ctx, d)
}
