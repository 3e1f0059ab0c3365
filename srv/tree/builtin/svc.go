package builtin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"

	"missingos/fs/svcfs"
	"missingos/fs/synth"
	"missingos/scheduler/driver"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/metrics"
	"missingos/srv/svc"
	"missingos/srv/tree"
)

// svcTree is /dc/svc and its DNS. It uses the jobs tree.
func (b *set) svcTree() tree.Tree {
	return tree.Tree{Name: "svc", Open: func(env *tree.Env) (_ tree.Parts, err error) {
		b.services = svc.NewCache(env.Client, b.settings.DNS != "")
		names := &svc.DNS{Lookup: b.services.Lookup, Node: func(name string) (string, bool) {
			return nodeAddress(env.Directory, name)
		}}
		resolver := svc.NewResolver(names, nil, env.Cluster, env.Node, env.Log)
		b.resolver = resolver
		sockets := &svc.Sockets{DNS: names, Address: b.settings.DNS, Resolver: resolver}
		listening := func(address string, err error) error {
			if err != nil {
				return fmt.Errorf("--dns %s: %w", b.settings.DNS, err)
			} else if address != "" {
				env.Log.Info("answering DNS", "address", address)
				b.dnsAddress.set(address)
			}
			return nil
		}
		b.services.Resume(env.Inherited)
		if err := listening(sockets.Open(env.Inherited)); err != nil {
			return tree.Parts{}, err
		}
		b.tasks.Extend(resolverExtension(resolver))
		b.tasks.Extend(followKept(b.services))
		services := keptServices{b.jobs, &svc.KeptEndpoints{Cache: b.services, Leader: b.jobs.Endpoints}}
		registrar := svc.NewRegistrar(svc.RegistrarConfig{
			Node: env.Node, Cluster: env.Client, Allowed: env.Gates().Gate(dc.Format012),
			Authorize: env.Authorize, Log: env.Log,
		})
		registrar.Resume(env.Inherited)
		relay := func(ctx context.Context) {
			b.registry.Relay(ctx, env.Node, env.Client, env.Gates().Gate(dc.Format016))
		}
		discovery := &metrics.Discovery{Jobs: b.jobs}
		overHTTP := asFile(env, "svc/.dc/prometheus.json", discovery)
		return tree.Parts{
			Dirs:           map[string]synth.Dir{"svc": svcfs.NewWithRegistry(services, discovery.Targets, registrar)},
			HTTP:           map[string]http.Handler{"GET /api/v1/discovery": overHTTP},
			RegisterDirect: b.registry.Register, Guard: b.registry.Guard(),
			Run:        []tree.Loop{b.services.Run, registrar.Run, relay},
			RunMounted: []tree.Loop{func(ctx context.Context) { b.serveFloatingDNS(ctx, names) }},
			Start:      func() error { return listening(sockets.Start()) },
			Close: func(ctx context.Context) error {
				if next := env.Handover(); next != nil {
					return errors.Join(registrar.Suspend(ctx, next), b.services.Suspend(next), sockets.Suspend(next))
				} else if env.Ending() != tree.Aborting {
					registrar.Close(ctx)
				}
				return nil
			},
			Release: func() error { sockets.Close(); return nil },
		}, nil
	}}
}

// keptServices lists services from the leader, and their endpoints from the node's copy if need be.
type keptServices struct {
	*client.Jobs
	kept *svc.KeptEndpoints
}

func (s keptServices) Endpoints(ctx context.Context, name string) ([]*work.Endpoint, error) {
	return s.kept.Endpoints(ctx, name)
}

// followKept keeps a copy of each service whose task would go on here without a quorum.
func followKept(services *svc.Cache) driver.Extension {
	var following sync.Map // by process: the function that stops it
	return driver.Extension{
		Began: func(p *driver.Process) {
			if t := p.Task(); t.Spec.KeepDisconnected {
				following.Store(p, services.Follow(t.Job))
			}
		},
		Ended: func(p *driver.Process) {
			if stop, ok := following.LoadAndDelete(p); ok {
				stop.(func())()
			}
		},
	}
}

func newRegistry(env *tree.Env) *svc.Service {
	return svc.New(svc.Config{
		Node: func(id dc.NodeID) (name, address string, ok bool) {
			m, ok := env.Directory.Member(id)
			return m.Name, m.Address, ok
		},
		Permit: func(ctx context.Context, node dc.NodeID, by dc.Principal, name string) (err error) {
			// A member has checked its callers itself.
			if m, ok := env.Directory.Member(node); ok && !m.Worker {
				return nil
			}
			if by, err = env.Standing.Verify(ctx, node, by); err != nil {
				return err
			}
			return env.Authorize(by, dc.VerbWrite, "svc/"+name)
		},
	})
}

// jobRegistry lets the job service run the registry, which knows the catalog only as an interface.
type jobRegistry struct{ *svc.Service }

func (r jobRegistry) Lead(ctx context.Context, c *job.Catalog) { r.Service.Lead(ctx, c) }

// resolverExtension gives sandboxes on the host's network the node's resolver.
func resolverExtension(r *svc.Resolver) driver.Extension {
	return driver.Extension{
		Resolver: func(t *driver.Task) []byte {
			if t.Spec.Private || !r.Start() {
				return nil
			}
			host, _ := os.ReadFile(svc.HostConf) // without it, resolvers use their defaults
			return r.Conf(host)
		},
		Began: func(p *driver.Process) {
			if p.Adopted() && p.Resolver != nil && !p.PrivateNetwork {
				r.Start()
			}
		},
	}
}

// nodeAddress finds a node by a name in any case, as DNS demands (RFC 4343). An exact match goes first.
func nodeAddress(nodes tree.Directory, name string) (address string, ok bool) {
	for _, spelling := range []string{name, strings.ToLower(name)} {
		if m, ok := nodes.Named(spelling); ok {
			return m.Address, true
		}
	}
	for _, m := range nodes.Members() {
		if strings.EqualFold(m.Name, name) {
			return m.Address, true
		}
	}
	return "", false
}
