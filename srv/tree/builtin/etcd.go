package builtin

import (
	"context"
	"crypto/x509"
	"net"
	"strconv"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/etcd"
	"missingos/srv/tree"
)

// etcdDir is the key space that the listener serves, relative to /dc/lock.
const etcdDir = "etcd"

// etcdTree is the listener for etcd's protocol. It has no directory, and uses the lock tree.
func (b *set) etcdTree() tree.Tree {
	return tree.Tree{Name: "etcd", Open: func(env *tree.Env) (tree.Parts, error) {
		front, keys := b.frontend("etcd", env), b.locks.KeySpace(etcdDir)
		front.NextProtos = etcd.NextProtos
		front.Prepare = func(ctx context.Context) error {
			return keys.Prepare(dc.WithPrincipal(ctx, dc.System(env.Node)))
		}
		server := etcd.New(etcd.Config{
			Node: env.Node, Cluster: env.Cluster, Log: env.Log, Keys: keys, Formats: env.Gates(),
			Login: func(ctx context.Context, c *x509.Certificate) (etcd.Caller, error) {
				if c == nil {
					return principalOf(front.Anonymous(ctx))
				}
				return principalOf(front.Certificate(ctx, c))
			},
			Members: func(ctx context.Context) (members []etcd.Member, _ error) {
				endpoints, err := front.Endpoints(ctx)
				for _, e := range endpoints {
					m, _ := env.Directory.Member(e.Node)
					address := net.JoinHostPort(e.Host, strconv.Itoa(e.Port))
					members = append(members, etcd.Member{Node: e.Node, Name: m.Name, Address: address})
				}
				return members, err
			},
			Leader: func() dc.NodeID {
				group, err := env.Client.Group(client.LockGroup)
				if nodes := env.Client.Leader(group); err == nil && len(nodes) > 0 {
					return nodes[0]
				}
				return 0
			},
		})
		return tree.Parts{Run: []tree.Loop{func(ctx context.Context) { front.Run(ctx, server.Serve) }}}, nil
	}}
}
