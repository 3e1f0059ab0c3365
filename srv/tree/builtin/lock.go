package builtin

import (
	"context"

	"missingos/fs/lockfs"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/lock"
	"missingos/srv/replica"
	"missingos/srv/tree"
)

// LockBatches is a feature that every supported release has. Nothing asks for it any more.
var LockBatches = tree.Feature{Name: "batched changes of /dc/lock", Since: dc.Version{0, 8, 0}}

// lockTree is /dc/lock.
func (b *set) lockTree() tree.Tree {
	return tree.Tree{Name: "lock", Open: func(env *tree.Env) (tree.Parts, error) {
		service := lock.New(lock.Config{
			Log: env.Log, Formats: env.Gates(),
			Auth: env.Auth, Describe: env.Meta.Describe, Reach: b.reachRow,
		})
		kind := service.Kind()
		kind.UsesReserve = true
		b.locks = client.NewLockWithTTL(env.Client, b.core.SessionTTL)
		b.locks.Resume(env.Inherited)
		return tree.Parts{
			Dirs: map[string]synth.Dir{"lock": lockfs.New(b.locks)}, Kinds: []replica.Kind{kind},
			CheckFence: b.locks.HeldUnder, Guard: service.Guard(), PrepareRestart: b.locks.PrepareRestart,
			Close: func(ctx context.Context) error { return b.locks.Suspend(ctx, env.Handover()) },
		}, nil
	}}
}

// reachRow is for the locks of rows. The kv tree is opened later, but before any request is served.
func (b *set) reachRow(ctx context.Context, who dc.Principal, table uint64, key string) (dc.Perm, *dc.Perm, error) {
	return b.tables.Reach(ctx, who, table, key)
}
