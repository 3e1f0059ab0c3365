package builtin

import (
	"context"
	"net/http"

	"missingos/srv/dc"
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
		mux.Handle("/ui/", page.Data(b.pageSources(env)))
		for pattern, handler := range env.HTTP() {
			mux.Handle(pattern, handler)
		}
		server, err := web.Listen(b.settings.Web, web.Site{
			Node: env.Node, Worker: env.Worker, Log: env.Log, Ready: env.Ready, Page: page.Assets, Handler: mux,
		})
		if err != nil {
			return tree.Parts{}, err
		}
		return tree.Parts{Run: []tree.Loop{func(context.Context) { server.Serve() }}, Close: server.Close}, nil
	}}
}

func (b *set) pageSources(env *tree.Env) page.Sources {
	return page.Sources{
		Cluster: env.Cluster, Node: env.Name, Version: env.Version, HasToken: b.settings.Web.Token != "", Now: env.Now,
		Status: env.Meta.ClusterStatus, KnownStatus: env.KnownStatus, Authorize: env.Authorize,
		Down: func(id dc.NodeID) bool {
			m, _ := env.Directory.Member(id)
			return m.Down
		},
		Size: func() int { return len(env.Directory.Members()) },
		Jobs: b.jobs, Processes: b.processes, Metrics: b.metrics, Logs: b.logs, Traces: b.traces,
	}
}
