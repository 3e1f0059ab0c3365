package builtin

import (
	"google.golang.org/grpc"

	"missingos/srv/dc/restorepb"
	"missingos/srv/internal/restoring"
	"missingos/srv/tree"
)

// restoreTree serves `dcctl backup restore` and `restore-blocks`. It has no directory below /dc.
func (b *set) restoreTree() tree.Tree {
	return tree.Tree{Name: "restore", Open: func(env *tree.Env) (tree.Parts, error) {
		return tree.Parts{
			RegisterDirect: func(r grpc.ServiceRegistrar) {
				restorepb.RegisterLeaderServer(r, restoring.NewLeader(env, b.data))
			},
			RegisterAdmin: func(r grpc.ServiceRegistrar) {
				restorepb.RegisterBlocksServer(r, restoring.NewBlocks(env, b.data))
				restorepb.RegisterStagingServer(r, restoring.NewStaging(env, b.tables, b.topics))
			},
		}, nil
	}}
}
