package builtin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dcpb"
	"missingos/srv/internal/address"
	"missingos/srv/internal/address/addresspb"
	"missingos/srv/replica"
	"missingos/srv/svc"
	"missingos/srv/tree"
	"missingos/storage/command"
)

// addressSocketsTree has the sockets at the floating addresses. It comes before the trees that listen there.
func (b *set) addressSocketsTree() tree.Tree {
	return tree.Tree{Name: "address sockets", Open: func(env *tree.Env) (tree.Parts, error) {
		b.floating = address.NewSockets(env, fmt.Sprint(env.Address, " ", b.settings.Web.Address, " ", b.settings.DNS))
		return tree.Parts{Start: b.floating.Start, Run: []tree.Loop{b.floating.CloseUnclaimed}}, nil
	}}
}

// withAddresses has the leader of meta place the floating addresses too.
func (b *set) withAddresses(env *tree.Env, kind replica.Kind) replica.Kind {
	b.addresses = address.NewLeader(address.LeaderConfig{
		Log: env.Log, Formats: env.Gates(), Authorize: env.Authorize, Directory: env.Directory,
		MapChanged: env.MapChanged, Services: laterServices{b}, Members: address.Client{Env: env},
	})
	lead, register := kind.Lead, kind.Register
	kind.Lead = func(ctx context.Context, r replica.Replica) {
		var placing sync.WaitGroup
		defer placing.Wait()
		placing.Go(func() { b.addresses.Lead(ctx, r) })
		lead(ctx, r)
	}
	kind.Register = func(r grpc.ServiceRegistrar) {
		register(r)
		addresspb.RegisterLeaderServer(r, b.addresses)
	}
	return kind
}

// laterServices is the copy of the svc tree, which is opened later but before any group has a leader.
type laterServices struct{ *set }

func (s laterServices) Lookup(ctx context.Context, name string) (*dcpb.SvcService, error) {
	return s.services.Lookup(ctx, name)
}

func (s laterServices) Subscribe(ctx context.Context, name string, tell func(*dcpb.SvcService)) {
	s.services.Subscribe(ctx, name, tell)
}

// addressesTree holds this node's floating addresses. It comes after the trees of the endpoints.
func (b *set) addressesTree() tree.Tree {
	return tree.Tree{Name: "addresses", Open: func(env *tree.Env) (tree.Parts, error) {
		if err := checkHook(b.settings.AddressHook, env.Mountpoint); err != nil {
			return tree.Parts{}, dc.Errorf(dc.Invalid, "configure", "--address-hook "+b.settings.AddressHook, "%w", err)
		}
		if env.Worker {
			return tree.Parts{Guard: address.Guard()}, nil
		}
		hook := address.NewHook(b.settings.AddressHook, env.Name, env.Log, env.Inherited)
		endpoints := &address.Endpoints{Node: env.Name, Own: b.ownEndpoints(), Services: b.services, Sockets: b.floating}
		endpoints.Tasks = &address.Tasks{Stopping: endpoints.TaskStopping}
		b.tasks.Extend(endpoints.Tasks.Extension())
		holder := address.NewHolder(address.HolderConfig{
			Node: env.Node, Log: env.Log, Machine: address.Kernel{Cloud: hook != nil}, Hook: hook,
			Clock: leaseclock.Now, Renew: address.Client{Env: env}.Renew, Endpoints: endpoints.Fitness,
			Addresses:  func() []*command.MetaAddress { return env.MetaRecord().GetAddresses() },
			MapChanged: env.MapChanged,
		})
		endpoints.Changed = holder.Notice
		s3 := address.NewS3(b.floating)
		b.tasks.Extend(s3.Extension())
		leave := func(ctx context.Context) error {
			if env.Ending() == tree.Stopping {
				holder.Leave(ctx)
			}
			return nil
		}
		return tree.Parts{
			Register:    func(r grpc.ServiceRegistrar) { addresspb.RegisterMemberServer(r, holder) },
			Guard:       address.Guard(),
			Run:         []tree.Loop{holder.Run, hook.Run, endpoints.Run},
			PrepareStop: leave,
			Stop: func(ctx context.Context) error {
				if env.Ending() != tree.Restarting {
					return leave(ctx)
				}
				holder.Suspend(ctx)
				if next := env.Handover(); next != nil {
					return errors.Join(hook.Suspend(next), b.floating.Suspend(next))
				}
				return nil
			},
			Close: func(context.Context) error { s3.Close(); return nil },
		}, nil
	}}
}

func checkHook(program, mount string) error {
	if program == "" {
		return nil
	}
	if !filepath.IsAbs(program) {
		return errors.New("give an absolute path")
	}
	if err := checkOutside(program, mount); err != nil {
		return err
	}
	info, err := os.Stat(program)
	if err == nil && (!info.Mode().IsRegular() || info.Mode()&0o111 == 0) {
		return errors.New("it is not an executable file")
	}
	return err
}

// ownEndpoints lists the endpoints that the daemon serves itself.
func (b *set) ownEndpoints() []address.Endpoint {
	// A flag's listener is not started as far as an address is concerned, if it is kept to another network.
	flagged := func(flag string, bound *boundAddress) func(netip.Prefix) (int, bool) {
		return func(floating netip.Prefix) (int, bool) {
			at := bound.Load()
			if at == nil {
				return 0, flag != ""
			}
			return at.Port, at.IP.IsUnspecified() || b.floating.Extends(at, floating)
		}
	}
	all := []address.Endpoint{
		{Name: "dns", Port: flagged(b.settings.DNS, &b.dnsAddress)},
		{Name: "web", Port: flagged(b.settings.Web.Address, &b.webAddress)},
	}
	for _, f := range b.frontends {
		all = append(all, address.Endpoint{Name: f.Name(), Port: func(netip.Prefix) (int, bool) { return f.Port() }})
	}
	return all
}

// floatingWebURL is webURL at a floating address, if this node holds one. It is for users who come from outside.
func (b *set) floatingWebURL(env *tree.Env) string {
	own := b.webURL(env)
	page, err := url.Parse(own)
	if err != nil || page.Scheme != "http" { // with TLS, the operator's certificate decides
		return own
	}
	bound := b.web.Load().Addr().(*net.TCPAddr)
	for _, floating := range b.floating.Held() {
		if bound.IP.IsUnspecified() || b.floating.Extends(bound, floating) {
			return "http://" + net.JoinHostPort(floating.Addr().String(), page.Port())
		}
	}
	return own
}

// serveFloatingDNS answers at the floating addresses too, unless --dns stands for all addresses.
func (b *set) serveFloatingDNS(ctx context.Context, names *svc.DNS) {
	bound := b.dnsAddress.Load()
	if bound == nil {
		return
	}
	listeners := map[netip.Addr]*svc.Listener{}
	apply := func(ips []netip.Addr) (failures error) {
		for ip, l := range listeners {
			if !slices.Contains(ips, ip) {
				l.Close()
				delete(listeners, ip)
			}
		}
		for _, ip := range ips {
			if listeners[ip] != nil {
				continue
			}
			l, err := b.listenForDNS(names, netip.AddrPortFrom(ip, bound.AddrPort().Port()))
			if err != nil {
				failures = errors.Join(failures, err)
				continue
			}
			listeners[ip] = l
		}
		return failures
	}
	b.floating.Watch(ctx, bound, apply)
	_ = apply(nil)
}

func (b *set) listenForDNS(names *svc.DNS, at netip.AddrPort) (*svc.Listener, error) {
	tcp, err := b.floating.ListenTCP(at)
	if err != nil {
		return nil, err
	}
	udp, err := b.floating.ListenUDP(at)
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	return names.Serve(tcp, udp)
}

// A boundAddress is where a listener is, once it has been opened.
type boundAddress struct{ atomic.Pointer[net.TCPAddr] }

func (a *boundAddress) set(address string) {
	if at, err := netip.ParseAddrPort(address); err == nil {
		a.Store(net.TCPAddrFromAddrPort(at))
	}
}
