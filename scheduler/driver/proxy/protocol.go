package proxy

import (
	"net/netip"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/pki"
)

// A proxy outlives the daemon that started it, and talks to proxies of other releases. What is in this file can only
// be added to.

// The descriptors that a proxy is started with.
const (
	ControlFD   = 3 + iota // a Unix listener, which the daemon dials
	ShimFD                 // a pidfd of the task's shim
	TaskFD                 // the task's network namespace
	GatewayFD              // the gateway's; closed unless Setup.HasGateway
	ResolverFD             // a UDP socket in it, likewise
	FirstPortFD            // a socket of the host for each of Setup.Ports, Published and PublishedUDP, then the others
)

// Argument, as the last on its command line, makes the shim's program a proxy.
const Argument = "net"

// SetupVariable is the environment variable that has the Setup, in JSON.
const SetupVariable = "DC_PROXY"

// Addresses in a private network. They are from a range that is reserved for tests (RFC 2544).
var (
	TaskAddress    = netip.AddrFrom4([4]byte{198, 18, 0, 2})
	GatewayAddress = netip.AddrFrom4([4]byte{198, 18, 0, 1}) // also of the resolver
	// ServiceRange has an address for each name in Setup.Connect.
	ServiceRange = netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 1, 0}), 24)
	// DirectRange has the addresses above. The proxy holds the SYNs for all others, if Setup.Holds is set.
	DirectRange = netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 0, 0}), 23)
	// HeldRange has a second address for each name in Setup.Connect.
	HeldRange = netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 2, 0}), 24)
	// PrivateRange has all of these.
	PrivateRange = netip.PrefixFrom(DirectRange.Addr(), 22)
)

// ResolverPort is that of DNS.
const ResolverPort = 53

// HeldAddress is the address in HeldRange of a service in the connect with which a task has started.
func HeldAddress(connect []string, name string) netip.Addr {
	address := HeldRange.Addr()
	for _, item := range connect {
		if address = address.Next(); item == name || strings.HasSuffix(item, "/"+name) {
			break
		}
	}
	return address
}

// PublicHost is where a node with that address listens for clients from outside the cluster: on all addresses, unless
// the cluster itself is on the loopback.
func PublicHost(node string) string {
	if address, _ := netip.ParseAddr(node); address.IsLoopback() || node == "localhost" {
		return node
	}
	return ""
}

// A Setup is what a proxy takes from its task's spec.
type Setup struct {
	Cluster, Job    string
	Connect, Accept []string // each is NAME or OWNER/NAME
	Ports           []int    // on which the task listens in its namespace; AnyPort lets the client choose

	Published  []int                 `json:",omitempty"` // like Ports, for plain TCP from anybody
	Ingress    []int                 `json:",omitempty"` // those of Ports that the ingress may reach
	OwnAddress bool                  `json:",omitempty"` // the task is dialled at TaskAddress, from the gateway
	Hosts      map[string]netip.Addr `json:",omitempty"` // further names that the task resolves
	Egress     *Egress               `json:",omitempty"`

	Aliases      map[string]string `json:",omitempty"` // see Peers
	PublishedUDP []int             `json:",omitempty"` // like Published

	// PortMap, unless it is empty, has the only ports that a client may choose, and the task's port for each.
	PortMap map[int]int `json:",omitempty"`

	OneOffs bool `json:",omitempty"` // jobs whose names have a [OneOffPrefix] are accepted like their services

	// OnDemand lets the task connect to each service that it looks up; see Report.Want.
	OnDemand bool `json:",omitempty"`
	// NodeResolver is asked for the other names in .dc then, if it is set.
	NodeResolver netip.AddrPort `json:",omitzero"`

	HasGateway bool `json:",omitempty"`
	// ShowsClients says that the task can answer any address from its published ports.
	ShowsClients bool `json:",omitempty"`
	// Holds says that two more descriptors follow: a packet socket for the task's SYNs, and a raw IP socket. If the
	// kernel cannot do that, CannotHold says why.
	Holds      bool   `json:",omitempty"`
	CannotHold string `json:",omitempty"`
	// LocalResolver says that the last descriptor is a UDP socket for DNS in the task's namespace.
	LocalResolver bool `json:",omitempty"`
}

// AnyPort stands for jobspec.AllPorts in Setup.Ports.
const AnyPort = 0

// Egress lets a task connect to the outside.
type Egress struct {
	UID, GID     int    // to which the connections belong, for the host's firewall; 0 for the proxy's own
	ResolverFile string // the host's resolv.conf
}

// SplitOwner splits an item of Connect or Accept. The owner may be empty.
func SplitOwner(item string) (owner, name string) {
	if owner, name, ok := strings.Cut(item, "/"); ok {
		return owner, name
	}
	return "", item
}

// An Update goes from the daemon to the proxy, as a line of JSON.
type Update struct {
	Credential *Credential `json:",omitempty"`
	Service    *Service    `json:",omitempty"`
	Verdict    *Verdict    `json:",omitempty"`
	Peers      *Peers      `json:",omitempty"`
	Floating   *Floating   `json:",omitempty"`

	// Only the ingress gets these.
	Routes      *Routes      `json:",omitempty"`
	Certificate *Certificate `json:",omitempty"`
}

// Peers replace the lists in Setup.
type Peers struct {
	Connect, Accept []string
	Aliases         map[string]string // by host name, a service in Connect or the job itself
}

// A Credential is the job's identity. Keys and certificates are in DER.
type Credential struct {
	Seed        []byte // of an Ed25519 key
	Certificate []byte
	Authorities [][]byte
	ClockOffset time.Duration // how far the machine's clock is ahead of the cluster's
}

// A Service lists all ports of the healthy tasks of a service.
type Service struct {
	Name      string
	Endpoints []Endpoint
}

// An Endpoint is one port of one task.
type Endpoint struct {
	Address  string // HOST:PORT on the nodes' network
	PortName string
	Port     int  // the number in the service's spec; 0 if the node has chosen it
	Private  bool // a proxy listens there

	Published string `json:",omitempty"` // the address that /dc/svc lists in place of Address
	Job       string `json:",omitempty"` // the name of the task's job, if the service was asked for by another
}

// A Placement is the claim that a job has a task on a node.
type Placement struct {
	Job  uint64
	Node dc.NodeID
}

// A Verdict answers Report.Ask.
type Verdict struct {
	Placement
	Placed  bool
	Unknown bool // the daemon could not find out
}

// A Report goes from the proxy to the daemon, as a line of JSON.
type Report struct {
	PID     int        `json:",omitempty"` // in the first of a connection
	Peers   *Peers     `json:",omitempty"` // likewise: the lists that hold now
	Ask     *Placement `json:",omitempty"`
	Note    string     `json:",omitempty"` // for the job's log
	Refused *pki.Job   `json:",omitempty"` // with Note: whose connection was refused
	Want    string     `json:",omitempty"` // a service to add to Peers.Connect, with Setup.OnDemand
	Settled bool       `json:",omitempty"` // the task has ended, and none of its connections waits for a server
}

// protocolName is the ALPN name of connections between proxies. After the handshake the server sends a status, a byte
// with the length of a text, and that text. If the status is statusConnected, the task's own bytes follow. At
// the port jobspec.AllPorts, the client first sends the port that it wants, in two bytes.
const protocolName = "dc-private/1"

type status byte

const (
	statusConnected   status = iota
	statusRefused            // the client may not connect to this job
	statusUnavailable        // another task may take the connection
	statusClosed             // nothing listens on the port that the client has chosen
)
