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

var (
	// LockBatches is exported because the node's client asks for it too.
	LockBatches = tree.Feature{Name: "batched changes of /dc/lock", Since: dc.Version{0, 8, 0}}
	lockLean    = tree.Feature{Name: "the history of /dc/lock in chains and segments", Since: dc.Version{0, 10, 0}}
)

// lockTree is /dc/lock.
func (b *set) lockTree() tree.Tree {
	return tree.Tree{Name: "lock", Open: func(env *tree.Env) (tree.Parts, error) {
		service := lock.New(lock.Config{
			Log: env.Log, Format012: env.Format012, Batches: env.Gate(LockBatches), LeanHistory: env.Gate(lockLean),
			Auth: env.Auth, Describe: env.Meta.Describe, Reach: b.reachRow, Format013: env.Format013,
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
