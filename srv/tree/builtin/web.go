package builtin

import (
	"context"
	"net/http"
	"strings"

	"missingos/fs"
	"missingos/srv/auth/authclient"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
	"missingos/srv/web"
	"missingos/srv/web/page"
)

// webTree is the listener of --web. It comes after the trees whose handlers it serves, and that its page reads.
func (b *set) webTree() tree.Tree {
	return tree.Tree{Name: "web", Open: func(env *tree.Env) (tree.Parts, error) {
		if !b.settings.Web.Enabled() {
			return tree.Parts{}, nil
		}
		mux := http.NewServeMux()
		mux.Handle("GET /metrics", b.metrics.OwnHandler())
		sources, storage := b.pageSources(env), &pageStorage{Jobs: b.jobs, data: b.data, node: env.Node}
		sources.Storage, sources.Control, sources.Audit = storage, b.jobs.Control, env.Audit
		mux.Handle("/ui/", page.Data(sources))
		for pattern, handler := range env.HTTP() {
			mux.Handle(pattern, handler)
		}
		site := web.Site{
			Node: env.Node, Worker: env.Worker, Log: env.Log, Ready: env.Ready, Page: page.Assets, Handler: mux,
			Observes: func(path string) bool {
				return path == "/metrics" || strings.HasPrefix(path, "/api/v1/") || page.Observes(path)
			},
		}
		if !env.Worker {
			users := authclient.New(env.Client)
			users.Formats = env.Gates()
			site.Users, site.Sessions, site.CodeFlows, site.Provider = users, env.Auth, users, env.Auth.Provider
		}
		parts := tree.Parts{
			Mount: func(cfg *fs.Config) { storage.trees = cfg.Rooms },
			Close: func(ctx context.Context) error {
				if server := b.web.Load(); server != nil {
					return server.Close(ctx)
				}
				return nil
			},
		}
		serve := []tree.Loop{func(context.Context) { b.web.Load().Serve() }}
		if b.floating.Awaited() {
			parts.Start, parts.RunMounted = func() error { return b.listenForWeb(site) }, serve
			return parts, nil
		}
		parts.Run = serve
		return parts, b.listenForWeb(site)
	}}
}

func (b *set) listenForWeb(site web.Site) error {
	cfg := b.settings.Web
	if err := cfg.Validate(); err != nil {
		return err
	}
	if cfg.Listener == nil {
		l, err := b.floating.ListenAsFlagged(cfg.Address)
		if err != nil {
			return dc.Errorf(dc.Busy, "serve --web", cfg.Address, "%w", err)
		}
		cfg.Listener = b.floating.Extend(l)
	}
	server, err := web.Listen(cfg, site)
	if err != nil {
		_ = cfg.Listener.Close()
		return err
	}
	b.web.Store(server)
	b.webAddress.set(server.Addr().String())
	return nil
}

func (b *set) pageSources(env *tree.Env) page.Sources {
	return page.Sources{
		Cluster: env.Cluster, Node: env.Name, Version: env.Version, HasToken: b.settings.Web.Token != "", Now: env.Now,
		Status: func(ctx context.Context) (*dcpb.MetaStatusReply, error) { // all callers share the answer
			return env.Meta.ClusterStatus(dc.WithPrincipal(ctx, dc.System(env.Node)))
		},
		KnownStatus: env.KnownStatus, Authorize: env.Authorize, Rules: env.Auth.Rules,
		Down: func(id dc.NodeID) bool {
			m, _ := env.Directory.Member(id)
			return m.Down
		},
		Size: func() int { return len(env.Directory.Members()) },
		Jobs: b.jobs, Processes: b.processes, Metrics: b.metrics, Logs: b.logs, Traces: b.traces,
		UserNames: authclient.New(env.Client).Names,
	}
}

// asFile serves a route to the callers who may read the file that has the same content.
func asFile(env *tree.Env, path string, handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, _ := dc.PrincipalOf(r.Context())
		if err := env.Authorize(who, dc.VerbRead, path); err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		handler.ServeHTTP(w, r)
	})
}
