package address

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/sshwire"
	"missingos/srv/dcpb"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/pki"
	"missingos/storage/command"
)

const s3Job = "s3"

// endpointJobs are the endpoints that run as jobs of root.
var endpointJobs = []string{pki.IngressJob, sshwire.GatewayJob, s3Job}

// An Endpoint is one that the daemon serves itself.
type Endpoint struct {
	Name string
	// Port tells whether the endpoint is to serve an address, and its TCP port. That is 0 while it does not listen.
	Port func(address netip.Prefix) (port int, started bool)
}

// Endpoints tells which of the started endpoints are ready on this node.
type Endpoints struct {
	Node     string
	Own      []Endpoint
	Services Services
	Sockets  *Sockets
	Tasks    *Tasks
	// Changed is called when one of the jobs has changed.
	Changed func()

	mu       sync.Mutex
	jobs     map[string]*dcpb.SvcService
	wasReady map[endpointAt]bool
}

type endpointAt struct {
	name string
	ip   netip.Addr
}

// Run follows the jobs while the cluster has an address for them, until ctx ends.
func (e *Endpoints) Run(ctx context.Context) {
	var following sync.WaitGroup
	var stop context.CancelFunc
	e.Sockets.watch(ctx, func(a *command.MetaAddress) bool { return a.Service == "" }, func(ips []netip.Addr) error {
		if len(ips) == 0 && stop != nil {
			stop()
			following.Wait()
			stop = nil
		}
		e.mu.Lock()
		defer e.mu.Unlock()
		e.wasReady = map[endpointAt]bool{}
		if len(ips) > 0 && stop == nil {
			e.jobs = map[string]*dcpb.SvcService{}
			stop = e.follow(ctx, &following)
		}
		return nil
	})
	following.Wait()
}

func (e *Endpoints) follow(ctx context.Context, owner *sync.WaitGroup) context.CancelFunc {
	ctx, stop := context.WithCancel(ctx)
	for _, name := range endpointJobs {
		owner.Go(func() {
			e.Services.Subscribe(ctx, name, func(s *dcpb.SvcService) {
				e.mu.Lock()
				e.jobs[name] = s
				e.mu.Unlock()
				e.Changed()
			})
		})
	}
	return stop
}

// TaskStopping is for [Tasks].
func (e *Endpoints) TaskStopping(job string) {
	follows := func(a *command.MetaAddress) bool { return a.Service == job }
	if slices.Contains(endpointJobs, job) || slices.ContainsFunc(e.Sockets.env.MetaRecord().GetAddresses(), follows) {
		e.Changed()
	}
}

// Fitness is for HolderConfig.Endpoints.
func (e *Endpoints) Fitness(a *command.MetaAddress) *pb.Fitness {
	if a.Service != "" {
		return &pb.Fitness{TaskRuns: e.Tasks.runs(a.Service)}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	fitness, address := &pb.Fitness{}, prefixOf(a)
	// An endpoint that is not ready but goes on accepting is no reason for haste.
	judge := func(name string, started, accepts bool, ports ...int) {
		at, ready := endpointAt{name, address.Addr()}, len(ports) > 0
		for _, port := range ports {
			ready = ready && port != 0 && listens(netip.AddrPortFrom(address.Addr(), uint16(port)))
		}
		switch {
		case !started:
			delete(e.wasReady, at)
		case !ready:
			fitness.Unready = append(fitness.Unready, name)
			fitness.Refusing = fitness.Refusing || e.wasReady[at] && !accepts
		default:
			fitness.Serving++
			if e.wasReady != nil {
				e.wasReady[at] = true
			}
		}
	}
	for _, name := range endpointJobs {
		s := e.jobs[name] // one that is not known yet may have been started
		ports := e.portsOf(s)
		// The daemon keeps the listeners of the ingress for its next task.
		accepts := name == pki.IngressJob || len(ports) == 0 && e.Tasks.runs(name)
		judge(name, s == nil || !s.Gone && s.Uid == 0, accepts, ports...)
	}
	for _, own := range e.Own {
		port, started := own.Port(address)
		judge(own.Name, started, false, port)
	}
	return fitness
}

// portsOf lists the ports at which the ready task on this node serves clients.
func (e *Endpoints) portsOf(s *dcpb.SvcService) (ports []int) {
	for _, endpoint := range s.GetEndpoints() {
		if endpoint.Node == e.Node && endpoint.PortName != "admin" {
			_, text, _ := net.SplitHostPort(endpoint.Address)
			port, _ := strconv.Atoi(text)
			ports = append(ports, port)
		}
	}
	return ports
}

// listens tells whether a TCP socket of the machine would get a connection to an address, which the machine need not
// have. With SO_REUSEADDR, only a socket that listens keeps another from being bound, and this one keeps none from it.
func listens(at netip.AddrPort) bool {
	family, address := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: at.Addr().As16(), Port: int(at.Port())})
	if at.Addr().Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
		unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND, 1))
	return err == nil && unix.Bind(fd, address) == unix.EADDRINUSE
}
