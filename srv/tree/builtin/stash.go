package builtin

import (
	"cmp"
	"slices"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/job/archive"
	"missingos/srv/stash"
	"missingos/srv/tree"
)

// stashTree gives later trees their place for job output and sealed segments: /dc/data on a full member, and some
// member's Stash service on a worker. It has no directory.
func (b *set) stashTree() tree.Tree {
	return tree.Tree{Name: "stash", Open: func(env *tree.Env) (tree.Parts, error) {
		if env.Worker {
			b.stash = stash.NewClient(env.Client, env.Writable)
			return tree.Parts{}, nil
		}
		b.stash = b.files
		server := &stash.Server{
			Files: b.files, Standing: env.Standing, Job: client.NewJobs(env.Client).Job,
			AuthorizeBelow: env.Auth.AuthorizeBelow,
			Node: func(id dc.NodeID) *dcpb.MetaMapNode {
				nodes := env.Map().Nodes
				byID := func(n *dcpb.MetaMapNode, id dc.NodeID) int { return cmp.Compare(dc.NodeID(n.Id), id) }
				if i, ok := slices.BinarySearchFunc(nodes, id, byID); ok {
					return nodes[i]
				}
				return nil
			},
		}
		return tree.Parts{RegisterDirect: server.Register, Guard: server.Guard()}, nil
	}}
}

// outputs is the archive of the output of jobs.
func (b *set) outputs(env *tree.Env) *archive.Archive {
	return &archive.Archive{Files: b.stash, Node: env.Node, AsCaller: env.Worker}
}
