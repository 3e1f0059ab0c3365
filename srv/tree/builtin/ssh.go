package builtin

import (
	"context"

	"missingos/scheduler/driver/proxy"
	"missingos/srv/dcpb"
	"missingos/srv/internal/sshlogin"
	"missingos/srv/tree"
)

// sshTree serves this node's SSH gateway and workspaces. It has no directory, and uses the data, jobs and svc trees.
func (b *set) sshTree() tree.Tree {
	return tree.Tree{Name: "ssh", Open: func(env *tree.Env) (tree.Parts, error) {
		server := sshlogin.New(sshlogin.Config{
			Env: env, Users: authClient(env), Jobs: b.jobs, Files: b.files,
			WebURL: func() string { return b.floatingWebURL(env) },
			Service: func(ctx context.Context, name string) (*dcpb.SvcService, []proxy.Endpoint, error) {
				s, err := b.services.Lookup(ctx, name)
				if err != nil {
					return nil, nil, err
				}
				return s, peerEndpoints(s), nil
			},
		})
		b.tasks.Extend(server.Extension())
		return tree.Parts{Close: func(context.Context) error { server.Close(); return nil }}, nil
	}}
}
