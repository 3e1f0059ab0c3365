package jobspec

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler/internal/jobname"
	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/work"
)

// MaxPeersBytes limits the lists of a spec with live peers. They are in all orders of its nodes, which must fit into
// one message with dc.MaxNodeTasks such jobs.
const MaxPeersBytes = 32 * dc.KiB

// MaxDockerConnect is dc.MaxConnect for a spec with docker, which names all services of its Compose file.
const MaxDockerConnect = 128

var errTooManyPeers = fmt.Errorf("more than %d (MaxConnect), or %d with docker (MaxDockerConnect)",
	dc.MaxConnect, MaxDockerConnect)

var checkOwner = matching(`^[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}$`, "the name of a user, or a uid")

func (s *Spec) network() value {
	return scalar(textForm, &s.Private, func(v string) (bool, error) {
		if v != "host" && v != "private" {
			return false, fmt.Errorf("%.60q is neither host nor private", v)
		}
		return v == "private", nil
	}, func(private bool) string { return map[bool]string{true: "private", false: "host"}[private] })
}

// peers is a list of NAME or OWNER/NAME. No two of its items may have the same key.
func peers(p *[]string, key func(item string) string) value {
	return list(listForm, p, func(v string) (string, error) {
		switch owner, _, owned := strings.Cut(v, "/"); {
		case len(*p) == MaxDockerConnect:
			return v, errTooManyPeers
		case slices.ContainsFunc(*p, func(other string) bool { return key(other) == key(v) }):
			return v, fmt.Errorf("%s is given twice", key(v))
		case owned:
			return v, cmp.Or(checkOwner(owner), checkName(peerName(v)))
		}
		return v, checkName(v)
	}, same)
}

func peerName(item string) string { return item[strings.IndexByte(item, '/')+1:] }

// An Alias is a host name by which a private task reaches a service of Spec.Connect, or itself.
type Alias struct {
	Host string // in lower case
	Job  string
}

var aliasForm = lazyregexp.New(`^[a-z0-9_][a-z0-9_-]{0,62}(\.[a-z0-9_][a-z0-9_-]{0,62})*$`)

// hosts keeps the aliases sorted, so that their order in a spec does not restart tasks.
func (s *Spec) hosts() value {
	set := func(v string) error {
		host, job, _ := strings.Cut(v, "=")
		host = strings.ToLower(host)
		at, twice := slices.BinarySearchFunc(s.Hosts, host, func(a Alias, host string) int {
			return strings.Compare(a.Host, host)
		})
		switch _, notAddress := netip.ParseAddr(host); {
		case len(host) > maxHostBytes || !aliasForm.MatchString(host) || notAddress == nil:
			return fmt.Errorf("%.80q is not a host name", host)
		case host == "localhost" || strings.HasSuffix(host, ".svc.dc"):
			return fmt.Errorf("%s has a meaning already", host)
		case twice:
			return fmt.Errorf("%s is given twice", host)
		}
		s.Hosts = slices.Insert(s.Hosts, at, Alias{host, job})
		return checkName(job)
	}
	return value{mapForm, set, func() (all []string) {
		for _, a := range s.Hosts {
			all = append(all, a.Host+"="+a.Job)
		}
		return all
	}}
}

func (s *Spec) expose() value {
	return scalar(textForm, &s.ExposeAll, func(v string) (bool, error) {
		if v != "ports" && v != "all" {
			return false, fmt.Errorf("%.60q is neither ports nor all", v)
		}
		return v == "all", nil
	}, func(all bool) string { return map[bool]string{true: "all", false: "ports"}[all] })
}

func (s *Spec) reachable() value {
	return scalar(textForm, &s.ReachableUnready, func(v string) (bool, error) {
		if v != "ready" && v != "started" {
			return false, fmt.Errorf("%.60q is neither ready nor started", v)
		}
		return v == "started", nil
	}, func(unready bool) string { return map[bool]string{true: "started", false: "ready"}[unready] })
}

func (p *parser) checkNetwork() error {
	s := p.spec
	switch {
	case !s.Docker.Enabled && len(s.Connect) > dc.MaxConnect:
		return refuse(p.seen["connect"], "connect: %v", errTooManyPeers)
	case !s.Docker.Enabled && len(s.Accept) > dc.MaxConnect:
		return refuse(p.seen["accept"], "accept: %v", errTooManyPeers)
	case s.Private && s.Host:
		return refuse(p.seen["network"], "a private network needs a sandbox: leave out host")
	case !s.Private && len(s.Connect) > 0:
		return refuse(p.seen["connect"], "connect needs network: private; other tasks can connect to any address")
	case !s.Private && len(s.Accept) > 0:
		return refuse(p.seen["accept"], "accept needs network: private; anybody can connect to other tasks")
	case !s.Private && len(s.Hosts) > 0:
		return refuse(p.seen["hosts"], "hosts needs network: private; other tasks use NAME.svc.dc")
	case !s.Private && s.ExposeAll:
		return refuse(p.seen["expose"], "expose needs network: private; all ports of other tasks can be reached")
	case !s.Private && len(s.Publish) > 0:
		return refuse(p.seen["publish"], "publish needs network: private; the ports of other tasks are the node's")
	case !s.Private && s.ReachableUnready:
		return refuse(p.seen["reachable"], "reachable needs network: private; other tasks can always be reached")
	case !s.Private && s.Egress:
		return refuse(p.seen["egress"], "egress needs network: private; other tasks can connect to any address")
	case len(s.PortMap) > 0 && !s.ExposeAll:
		return refuse(p.seen["port-map"], "port-map needs expose: all")
	case s.ExposeAll && !s.Kind.Endless():
		return refuse(p.seen["expose"], "expose needs a service: add type: service")
	case s.HasLivePeers() && proto.Size(s.Peers()) > MaxPeersBytes:
		return refuse(p.seen["hosts"], "with expose: all, connect, accept and hosts may have %d bytes (MaxPeersBytes)",
			MaxPeersBytes)
	case len(s.Accept) > 0 && (!s.Kind.Endless() || len(s.Ports) == 0 && !s.ExposeAll):
		return refuse(p.seen["accept"], "accept needs a service with a port: add type: service and ports: {http: 8000}")
	case s.Private && s.Kind.Endless() && len(s.Ports) > 0 && len(s.Accept)+len(s.Publish)+len(s.Ingress) == 0 &&
		s.Metrics == "":
		p.warn(p.seen["network"], "no job can connect to this service; name those that may in accept")
	}
	for _, a := range s.Hosts {
		connects := slices.ContainsFunc(s.Connect, func(item string) bool { return peerName(item) == a.Job })
		if !connects && a.Job != s.Name {
			return refuse(p.seen["hosts"],
				"hosts: %s: %s is neither in connect nor the name of this job", a.Host, a.Job)
		}
	}
	for _, port := range s.Publish {
		if s.Port(port.Name) < 0 {
			return refuse(p.seen["publish"], "publish needs its port: add ports: {%s: 8000}", port.Name)
		}
	}
	return nil
}

// AllPorts is the name of the port through which a service with expose: all is reached.
const AllPorts = jobname.AllPorts

// ServicePorts are the ports that a service lists: those of the spec, and then [AllPorts] if it exposes all. A task has
// a port of its node for each of them, followed by one for each item of Publish.
func (s *Spec) ServicePorts() []Port {
	if s.ExposeAll {
		return append(slices.Clip(s.Ports), Port{Name: AllPorts})
	}
	return s.Ports
}

// HasOwnAddress tells whether connections reach a private task at the address of its link, and not on its loopback.
// Servers that are made for containers trust the clients that come from there.
func (s *Spec) HasOwnAddress() bool { return s.ExposeAll || len(s.Publish) > 0 }

// HasLivePeers tells whether connect, accept and hosts change in running tasks. Release 0.12 has no such spec.
func (s *Spec) HasLivePeers() bool { return s.ExposeAll }

// WithoutLivePeers is a copy of s without the lists that change in running tasks.
func (s *Spec) WithoutLivePeers() *Spec {
	rest := *s
	if s.HasLivePeers() {
		rest.Connect, rest.Accept, rest.Hosts = nil, nil, nil
	}
	return &rest
}

// Peers are the spec's connect, accept and hosts.
func (s *Spec) Peers() *work.Peers {
	p := &work.Peers{Connect: s.Connect, Accept: s.Accept, Hosts: map[string]string{}}
	for _, a := range s.Hosts {
		p.Hosts[a.Host] = a.Job
	}
	return p
}
