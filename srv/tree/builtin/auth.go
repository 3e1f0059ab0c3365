package builtin

import (
	"context"
	"iter"

	"missingos/fs"
	"missingos/fs/authfs"
	"missingos/fs/synth"
	"missingos/srv/auth"
	"missingos/srv/auth/authclient"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/file"
	"missingos/srv/internal/frontend"
	"missingos/srv/tree"
)

// newAuthService makes the service of /dc/auth, which runs on the replicas of meta.
func newAuthService(env *tree.Env) *auth.Service {
	return auth.New(auth.Config{
		Cluster: env.Cluster, Formats: env.Gates(), Audit: env.Audit, Standing: env.Standing,
		Now: env.Now, Trees: env.Dirs, Placed: client.NewJobs(env.Client).Placed,
		Dependents: client.NewJobs(env.Client).Dependents,
	})
}

// authTree is /dc/auth. Once it serves, it uses all trees that have directories.
func (b *set) authTree() tree.Tree {
	return tree.Tree{Name: "auth", Open: func(env *tree.Env) (tree.Parts, error) {
		service := authclient.New(env.Client)
		service.Formats = env.Gates()
		seal := authfs.Seal(service.Seal)
		s3Audit := s3AuditFile(env.Audit, env.Gates(), env.Log)
		var trees map[string]synth.Dir
		dir := authfs.New(authfs.Config{
			Service: service, Cache: env.Auth, Provider: env.Auth.Provider, DeviceFlows: service,
			Cluster: env.Cluster, Node: env.Node, NodeName: env.Name, Now: env.Now, Trees: env.Dirs,
			Alone: func() bool { return len(env.Map().Nodes) <= 1 },
			NodeNamed: func(name string) (dc.NodeID, bool) {
				m, ok := env.Directory.Named(name)
				return m.ID, ok
			},
			Settle:    func(ctx context.Context) func() { return b.writeback.Settle(ctx) },
			Protocols: frontend.NewReporter(env),
			Task:      b.taskOf,
			WebLink: func(ctx context.Context) (account.WebLink, error) {
				link, err := service.WebLink(ctx)
				if page := b.webURL(env); page != "" {
					link.URL = link.At(page)
				}
				return link, err
			},
			Stat: func(ctx context.Context, names []string) iter.Seq[authfs.File] {
				if names[0] == "data" {
					return b.statData(ctx, names[1:])
				}
				return statSynthetic(ctx, trees[names[0]], names[1:])
			},
			Children: map[string]func() synth.Node{
				"audit":    b.auditFile,
				"s3-audit": func() synth.Node { return s3Audit },
				"seal":     func() synth.Node { return seal },
				"secrets":  func() synth.Node { return authfs.Secrets(service) },
			},
		})
		return tree.Parts{
			Dirs:  map[string]synth.Dir{"auth": dir},
			Guard: b.auth.Guard(),
			Mount: func(cfg *fs.Config) { trees = cfg.Rooms },
		}, nil
	}}
}

// webURL is empty if this node has no page at which users sign in.
func (b *set) webURL(env *tree.Env) string {
	server := b.web.Load()
	if server == nil || env.Worker {
		return ""
	}
	self, _ := env.Directory.Member(env.Node)
	return server.URL(self.Address)
}

// taskOf gives the principal of a job's tasks, as far as the job's public record tells it.
func (b *set) taskOf(ctx context.Context, name string) (dc.Principal, error) {
	job, err := b.jobs.Named(ctx, name)
	owner := job.GetOwner()
	return dc.Principal{
		UID: owner.GetUid(), GID: owner.GetGid(), Groups: owner.GetGroups(), Job: name,
		Via: &dc.Delegation{Believed: true},
	}, err
}

func statSynthetic(ctx context.Context, node synth.Node, names []string) iter.Seq[authfs.File] {
	return func(yield func(authfs.File) bool) {
		for i := 0; node != nil; i++ {
			a, err := node.Attr(ctx)
			if err != nil || !yield(authfs.File{Perm: dc.Perm{UID: a.UID, GID: a.GID, Mode: a.Mode}, IsDir: a.IsDir}) {
				return
			}
			dir, ok := node.(synth.Dir)
			if !ok || i == len(names) {
				return
			}
			if node, err = dir.Lookup(ctx, names[i]); err != nil {
				return
			}
		}
	}
}

func (b *set) statData(ctx context.Context, names []string) iter.Seq[authfs.File] {
	return func(yield func(authfs.File) bool) {
		a, err := b.data.Stat(ctx, file.Root, 0)
		for i := 0; err == nil; i++ {
			f := authfs.File{
				Perm:  dc.Perm{UID: a.UID, GID: a.GID, Mode: a.Mode &^ file.TypeMask},
				IsDir: a.IsDir(), Opaque: a.ACL || a.Mode&file.TypeMask == file.Symlink,
			}
			if !yield(f) || i == len(names) {
				return
			}
			a, err = b.data.Lookup(ctx, a.Ino, names[i])
		}
	}
}
