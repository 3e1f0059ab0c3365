package builtin

import (
	"context"
	"slices"
	"time"

	"missingos/scheduler/driver/network"
	"missingos/scheduler/driver/proxy"
	"missingos/srv/auth/authclient"
	"missingos/srv/dcpb"
	"missingos/srv/svc"
	"missingos/srv/tree"
)

func (b *set) ingressConfig(env *tree.Env) network.IngressConfig {
	return network.IngressConfig{
		Watch: func(ctx context.Context, tell func([]proxy.Route, []network.Secret)) {
			svc.WatchRoutes(ctx, env.Client, func(services []*dcpb.SvcService) { tell(ingressRoutes(services)) })
		},
		Secret: func(ctx context.Context, job uint64, s network.Secret) ([]byte, error) {
			return authclient.New(env.Client).IngressSecret(ctx, job, s.User, s.Name)
		},
		AwaitGone: func(ctx context.Context, name string) {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			b.services.Subscribe(ctx, name, func(s *dcpb.SvcService) {
				if s.Gone {
					cancel()
				}
			})
		},
	}
}

// ingressRoutes takes services in the order of their age. The leader refuses a spec with another user's host, but if
// two have slipped through, the older job has it.
func ingressRoutes(services []*dcpb.SvcService) (routes []proxy.Route, secrets []network.Secret) {
	owners := map[string]uint32{}
	for _, s := range services {
		for _, r := range s.Routes {
			if uid, taken := owners[r.Host]; taken && uid != s.Uid {
				continue
			}
			owners[r.Host] = s.Uid
			route := proxy.Route{Host: r.Host, Path: r.Path, Job: s.Name, JobID: s.Job}
			route.Timeout = time.Duration(r.TimeoutMs) * time.Millisecond
			if secret := (network.Secret{Name: r.Secret, User: r.Subject}); r.Secret != "" {
				if route.Certificate = secret.Certificate(); !slices.Contains(secrets, secret) {
					secrets = append(secrets, secret)
				}
			}
			for _, at := range r.Endpoints {
				if int(at) < len(s.Endpoints) {
					e := s.Endpoints[at]
					route.Endpoints = append(route.Endpoints, proxy.Endpoint{Address: e.Address, Private: e.Private})
				}
			}
			routes = append(routes, route)
		}
	}
	return routes, secrets
}
