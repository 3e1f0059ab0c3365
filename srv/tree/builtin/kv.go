package builtin

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"missingos/fs/kvfs"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/rowname"
	"missingos/srv/kv"
	"missingos/srv/replica"
	"missingos/srv/tree"
)

// kvTree is /dc/kv. It uses the lock tree.
func (b *set) kvTree() tree.Tree {
	return tree.Tree{Name: "kv", Open: func(env *tree.Env) (tree.Parts, error) {
		b.tables = client.NewKV(env.Client, env.Meta)
		leases := leaseRows(env, b.tables)
		service := kv.New(kv.Config{
			Replicas: env.ReplicasOf(dc.KindKV), Descriptors: b.tables, Peers: b.tables, Log: env.Log,
			Formats: env.Gates(),
			Auth:    env.Auth, Describe: env.Meta.Describe, Reach: b.tables.Reach, Leases: true,
		})
		files := kvfs.NewTree(b.tables, b.locks, env.Inherited)
		return tree.Parts{
			Dirs:  map[string]synth.Dir{"kv": files.Root()},
			Run:   []tree.Loop{files.Run},
			Kinds: []replica.Kind{service.Kind()},
			Guard: service.Guard(),
			Close: func(context.Context) error { leases.Close(); return files.Suspend(env.Handover()) },
		}, nil
	}}
}

// leaseRows has the node keep the rows that it reads often.
func leaseRows(env *tree.Env, tables *client.KV) *client.RowLeases {
	leases := tables.UseLeases(client.RowLeaseConfig{
		Generation: env.Auth.Generation,
		MayRead: func(who dc.Principal, table, key string) bool {
			return env.Auth.Rules().Decide(who, dc.VerbRead, rowname.Path(table, key), false).Allow
		},
	})
	env.Registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "dc_kv_leased_reads_total", Help: "Look-ups and reads of rows that were answered under a read lease.",
	}, func() float64 { return float64(leases.Hits()) }))
	return leases
}
