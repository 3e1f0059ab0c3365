package builtin

import (
	"context"
	"net"
	"slices"
	"sync"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/network"
	"missingos/scheduler/driver/proxy"
	"missingos/srv/auth/authclient"
	"missingos/srv/dc"
	"missingos/srv/dc/ownname"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/pki"
	"missingos/srv/svc"
	"missingos/srv/tree"
)

// networkTree gives tasks their private networks. It uses the jobs, svc and log trees.
func (b *set) networkTree() tree.Tree {
	return tree.Tree{Name: "network", Open: func(env *tree.Env) (tree.Parts, error) {
		host, _, _ := net.SplitHostPort(env.Address)
		networks := network.New(dc.WithPrincipal(context.Background(), dc.System(env.Node)), network.Config{
			Cluster: env.Cluster, Host: host, Renewed: env.Renewed, ClockOffset: env.ClockOffset,
			Sign: authclient.New(env.Client).SignJob, Watch: b.watchEndpoints, ResolverFile: svc.HostConf,
			NodeResolver: b.resolver.Address, WatchOwn: b.watchOwnEndpoints, WatchFloating: b.floating.WatchAll,
			Placed: func(ctx context.Context, claim proxy.Placement) (bool, error) {
				return isPlaced(ctx, env.Standing, claim)
			},
			Note: func(t *driver.Task, text string, refused *pki.Job) {
				if b.warnTask(t, "private network: "+text); refused != nil {
					who := dc.Principal{UID: refused.UID, Job: refused.Name, Node: refused.Node}
					env.Audit(dc.AuditEvent{Who: who, Act: "connect", Path: "svc/" + t.Job, Result: text})
				}
			},
		})
		b.tasks.Extend(networks.Extension())
		if !env.Worker {
			b.tasks.Extend(networks.IngressExtension(b.ingressConfig(env)))
		}
		return tree.Parts{Close: func(context.Context) error { networks.Close(); return nil }}, nil
	}}
}

// isPlaced believes the node's cache only if that has the job.
func isPlaced(ctx context.Context, standing guard.Standing, claim proxy.Placement) (bool, error) {
	for _, fresh := range []bool{false, true} {
		all, err := standing.Placed(ctx, claim.Node, fresh)
		if err != nil || slices.ContainsFunc(all, func(p *work.Placed) bool { return p.Job == claim.Job }) {
			return err == nil, err
		}
	}
	return false, nil
}

func (b *set) watchEndpoints(ctx context.Context, name string, tell func([]proxy.Endpoint)) {
	b.services.Subscribe(ctx, name, func(s *dcpb.SvcService) { tell(peerEndpoints(s)) })
}

// watchOwnEndpoints follows both name and the user's own name, which a job gets if a colleague had name first.
func (b *set) watchOwnEndpoints(ctx context.Context, name string, uid uint32, tell func([]proxy.Endpoint)) {
	var mu sync.Mutex // also orders the calls of tell
	var plain, own *dcpb.SvcService
	follow := func(name string, latest **dcpb.SvcService) {
		b.services.Subscribe(ctx, name, func(s *dcpb.SvcService) {
			mu.Lock()
			defer mu.Unlock()
			if *latest = s; plain != nil && own != nil {
				tell(endpointsFor(uid, plain, own))
			}
		})
	}
	var following sync.WaitGroup
	following.Go(func() { follow(ownname.Of(name, uid), &own) })
	follow(name, &plain)
	following.Wait()
}

// endpointsFor chooses the service that a name means to a user. One that is not private has only the name that DNS
// gives it everywhere.
func endpointsFor(uid uint32, plain, own *dcpb.SvcService) []proxy.Endpoint {
	owns := func(s *dcpb.SvcService) bool { return !s.Gone && s.Uid == uid }
	all := peerEndpoints(own)
	if owns(plain) || !owns(own) || slices.ContainsFunc(all, func(e proxy.Endpoint) bool { return !e.Private }) {
		return peerEndpoints(plain)
	}
	for i := range all {
		all[i].Job = own.Name
	}
	return all
}

func peerEndpoints(s *dcpb.SvcService) (all []proxy.Endpoint) {
	endpoints := s.Endpoints
	if len(endpoints) == 0 {
		endpoints = s.Unready
	}
	for _, e := range endpoints {
		all = append(all, proxy.Endpoint{
			Address: e.Address, PortName: e.PortName, Port: int(e.ServicePort), Private: e.Private,
			Published: e.Published,
		})
	}
	return all
}
