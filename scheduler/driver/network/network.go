package network

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/pki"
)

// Config is what private networks need of their node. All fields but NodeResolver and WatchOwn are required.
type Config struct {
	Cluster string
	// Host is the IP address on which proxies listen for other proxies.
	Host string
	// ResolverFile is the host's resolv.conf.
	ResolverFile string
	// NodeResolver starts the resolver for names in .dc, and gives its address unless that fails.
	NodeResolver func() netip.AddrPort
	// Sign gets a certificate for a job that has a task on this node, with the authorities to trust (DER).
	Sign func(ctx context.Context, job uint64, csr []byte) (certificate []byte, authorities [][]byte, err error)
	// Renewed gives a channel that is closed when the node's present certificate is replaced, as it is in each phase of
	// a rotation.
	Renewed func() <-chan struct{}
	// ClockOffset is how far the machine's clock is ahead of the cluster's time.
	ClockOffset func() time.Duration
	// Watch tells the endpoints of a service once they are known, and after each change, until ctx ends.
	Watch func(ctx context.Context, name string, tell func([]proxy.Endpoint))
	// WatchOwn is Watch for a user, to whom a name may mean a private service of its own with a longer name.
	WatchOwn func(ctx context.Context, name string, uid uint32, tell func([]proxy.Endpoint))
	// WatchFloating, if set, tells the floating addresses while there are any, and after each change, until ctx ends.
	WatchFloating func(ctx context.Context, tell func([]netip.Addr))
	// Placed tells whether a job has a task on a node.
	Placed func(ctx context.Context, claim proxy.Placement) (bool, error)
	// Note adds a line to the log of a task's job. If it tells of a connection that was refused, refused says whose.
	Note func(t *driver.Task, text string, refused *pki.Job)
}

// Networks are the private networks of one node's tasks.
type Networks struct {
	cfg         Config
	credentials credentials
	ctx         context.Context // of the goroutines that attend to proxies
	stop        context.CancelFunc
	attending   sync.WaitGroup

	mu      sync.Mutex
	settled map[*driver.Process]<-chan struct{} // of the proxies that are attended to; see proxy.Report.Settled
}

// New starts nothing. The calls that cfg's functions are given have the principal of ctx.
func New(ctx context.Context, cfg Config) *Networks {
	n := &Networks{cfg: cfg, credentials: credentials{cfg: cfg, jobs: map[uint64]*credential{}}}
	n.settled = map[*driver.Process]<-chan struct{}{}
	n.ctx, n.stop = context.WithCancel(ctx)
	return n
}

// Extension is to be added to the driver.
func (n *Networks) Extension() driver.Extension {
	return driver.Extension{
		Resolver: n.resolverFile, Hosts: hostsFile,
		Spawned: func(p *driver.Process) error {
			if !p.Task().Spec.Private {
				return nil
			}
			if err := n.open(p); err != nil {
				return fmt.Errorf("private network: %v", err) // not %w: a missing file is not a missing command
			}
			return nil
		},
		Began: func(p *driver.Process) {
			if p.Adopted() && needsProxy(p.Task()) {
				n.resolverFor(p.Task())
				n.begin(p, nil)
			}
		},
		Ending: n.awaitSettled,
	}
}

// Close leaves the proxies running, for the next daemon. No task may be started beside or after it.
func (n *Networks) Close() {
	n.stop()
	n.attending.Wait()
}

func needsProxy(t *driver.Task) bool {
	return t.Spec.Private && (len(t.Spec.Ports) > 0 || needsGateway(t.Spec))
}

// open makes all that the task may use as soon as it begins. It does not wait for the proxy: queries and connections
// wait in the sockets that are made here.
func (n *Networks) open(p *driver.Process) error {
	t := p.Task()
	shim, namespace, err := openShim(p)
	if err != nil {
		return err
	}
	defer shim.Close()
	defer namespace.Close()
	g, err := build(namespace, t.Spec, publishedPorts(t))
	if err != nil || !needsProxy(t) {
		return err
	}
	defer g.close()
	setup := n.setup(t)
	files := []*os.File{shim, namespace, g.namespace, g.resolver}
	sockets, err := n.openPorts(t)
	for _, socket := range sockets {
		defer socket.Close()
	}
	if err != nil {
		return err
	}
	files = append(files, sockets...)
	setup.ShowsClients = g.showsClients
	if setup.Holds = g.syns != nil; setup.Holds {
		files = append(files, g.syns, g.raw)
	} else if g.cannotHold != nil {
		setup.CannotHold = g.cannotHold.Error()
	}
	if setup.LocalResolver = g.localResolver != nil; setup.LocalResolver {
		files = append(files, g.localResolver)
	}
	text, err := json.Marshal(setup)
	if err != nil {
		return err
	}
	child, err := p.StartProxy([]string{proxy.SetupVariable + "=" + string(text)}, files)
	if err == nil {
		n.begin(p, child)
	}
	return err
}

// openPorts opens a task's ports of the node, in the order of proxy.FirstPortFD. With an error it returns those that it
// has opened.
func (n *Networks) openPorts(t *driver.Task) ([]*os.File, error) {
	var streams, datagrams []*os.File
	for _, port := range t.Ports[:len(t.Spec.ServicePorts())] {
		l, err := n.listen(n.cfg.Host, port)
		if err != nil {
			return streams, err
		}
		streams = append(streams, l)
	}
	for _, p := range t.Spec.Published(t.Ports) {
		socket, err := n.publish(t, p)
		switch {
		case err != nil:
			return append(streams, datagrams...), err
		case p.UDP:
			datagrams = append(datagrams, socket)
		default:
			streams = append(streams, socket)
		}
	}
	return append(streams, datagrams...), nil
}

// setup is what a proxy takes from its task.
func (n *Networks) setup(t *driver.Task) proxy.Setup {
	s := t.Spec
	setup := proxy.Setup{
		Cluster: n.cfg.Cluster, Job: t.Job, Connect: s.Connect, Accept: s.Accept,
		OwnAddress: s.HasOwnAddress(), HasGateway: needsGateway(s), Hosts: hostNames(s), PortMap: s.PortMap,
	}
	setup.OnDemand, setup.NodeResolver = t.ReachesOwnServices(), n.resolverFor(t)
	if s.HasLivePeers() {
		peers := cmp.Or(t.Peers, s.Peers())
		setup.OneOffs = s.Docker.Enabled
		setup.Connect, setup.Accept, setup.Aliases = peers.Connect, peers.Accept, peers.Hosts
	}
	for at := range s.Ports {
		setup.Ports = append(setup.Ports, t.ListenPort(at))
	}
	if s.ExposeAll {
		setup.Ports = append(setup.Ports, proxy.AnyPort)
	}
	for _, p := range s.Publish {
		if port := t.ListenPort(s.Port(p.Name)); p.UDP {
			setup.PublishedUDP = append(setup.PublishedUDP, port)
		} else {
			setup.Published = append(setup.Published, port)
		}
	}
	for _, r := range s.Ingress {
		setup.Ingress = append(setup.Ingress, t.ListenPort(s.Port(r.Port)))
	}
	if s.Egress {
		setup.Egress = &proxy.Egress{ResolverFile: n.cfg.ResolverFile}
		if !t.ByRoot || s.Image == "" { // otherwise the ids may be the image's, which mean nothing on the host
			setup.Egress.UID, setup.Egress.GID = int(t.Owner.Uid), int(t.Owner.Gid)
		}
	}
	return setup
}

// publishedPorts are the numbers on which a task listens for clients from outside.
func publishedPorts(t *driver.Task) (ports []int) {
	for _, p := range t.Spec.Publish {
		ports = append(ports, t.ListenPort(t.Spec.Port(p.Name)))
	}
	return ports
}

// resolverFor starts the node's resolver if the task needs it.
func (n *Networks) resolverFor(t *driver.Task) (address netip.AddrPort) {
	if t.ReachesOwnServices() && n.cfg.NodeResolver != nil {
		return n.cfg.NodeResolver()
	}
	return address
}

// publish opens a published port, if the task may have it.
func (n *Networks) publish(t *driver.Task, p jobspec.Publication) (*os.File, error) {
	first := driver.LowestPort()
	if p.Number < first && !t.LowPorts && (t.Owner.Uid != 0 || t.Contained) {
		return nil, fmt.Errorf("publish: only root may have port %d; choose one from %d on, or use the ingress",
			p.Number, first)
	}
	host := proxy.PublicHost(n.cfg.Host)
	if p.Loopback {
		host = jobspec.Loopback
	}
	if !p.UDP {
		return n.listen(host, uint32(p.Number))
	}
	socket, err := net.ListenPacket("udp", net.JoinHostPort(host, strconv.Itoa(p.Number)))
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	return socket.(*net.UDPConn).File()
}

// openShim opens a pidfd of a task's shim, and its network namespace.
func openShim(p *driver.Process) (shim, namespace *os.File, err error) {
	pid := p.ShimPID()
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("the task's shim: %w", err)
	}
	shim = os.NewFile(uintptr(fd), "shim")
	namespace, err = os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err == nil && p.ShimPID() != pid { // so the pid may have been another process's
		err = errors.New("the task's shim has ended")
	}
	if err != nil {
		shim.Close()
		namespace.Close()
	}
	return shim, namespace, err
}

// listen opens a port that the agent has just found free by listening on it. A process that was being forked then has
// that socket until it executes its program.
func (n *Networks) listen(host string, port uint32) (*os.File, error) {
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	backoff := retry.Backoff{First: time.Millisecond, Max: time.Second / 4}
	for {
		l, err := config.Listen(n.ctx, "tcp", net.JoinHostPort(host, strconv.Itoa(int(port))))
		if err == nil {
			defer l.Close()
			return l.(*net.TCPListener).File()
		}
		pause := backoff.Next()
		if !errors.Is(err, unix.EADDRINUSE) || pause == backoff.Max {
			return nil, err
		}
		time.Sleep(pause)
	}
}

// callTimeout bounds a call to the cluster.
const callTimeout = dc.OpTimeout
