package compose

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"gopkg.in/yaml.v3"

	"missingos/scheduler/jobspec"
)

func (t *translation) checkNetworks() {
	for _, name := range t.project.NetworkNames() {
		c, r := t.project.Networks[name], t.report("networks", name)
		checkKeys(r, networkKeys, c)
		if !slices.Contains([]string{"", "bridge", "overlay"}, c.Driver) {
			r.refuse("driver", "%s: use bridge or overlay, or network_mode: host", c.Driver)
		}
		if c.EnableIPv4 != nil && !*c.EnableIPv4 {
			r.warn("enable_ipv4", "has no effect: services reach each other over IPv4")
		}
		if c.External {
			r.warn("external", "has no effect: only the services of this project are on the network")
		}
	}
}

// setNetwork gives a service a private network, in which it finds the services that share one of its networks.
func (t *translation) setNetwork(r report, s *Service, c *types.ServiceConfig) {
	if s.Host != nil { // as in Docker, it has no name of its own there
		return
	}
	p := &s.spec
	p.Network, p.Ports, p.Publish, p.Hosts = "private", map[string]uint32{}, map[string]string{}, map[string]string{}
	switch c.NetworkMode {
	case "", "none":
	case "bridge", "default":
		p.Egress = true
	case "host":
		p.Network = "host"
	default:
		r.refuse("network_mode", "%s: use host, none, or service:NAME with a service of this project", c.NetworkMode)
	}
	s.setIngressPorts(r, c)
	if p.Network == "host" {
		if len(c.Ports) > 0 {
			r.warn("ports", "has no effect: with network_mode: host, a program listens on its node's ports")
		}
		return
	}
	p.Reachable = "started"
	for _, port := range c.Ports {
		s.publish(r, port)
	}
	for name := range c.Networks {
		p.Egress = p.Egress || !t.project.Networks[name].Internal
	}
	for _, name := range t.project.ServiceNames() {
		peer, job := t.project.Services[name], t.jobOf(name)
		hosts := hostNames(c, &peer)
		for _, host := range hosts {
			if other := p.Hosts[host]; other != "" && other != job {
				r.refuse("networks", "the name %s stands for both %s and %s; give it to one of them", host, other, job)
			}
			p.Hosts[host] = job
		}
		if len(hosts) > 0 && name != s.Name {
			p.Connect, p.Accept = append(p.Connect, fmt.Sprintf("%d/%s", t.cluster.UID, job)), append(p.Accept, job)
		}
	}
	if !t.cluster.Before014 {
		t.addDefaultHostNames(p, c)
	}
	if len(c.Networks) > 0 {
		p.Expose = "all"
	}
}

// addDefaultHostNames lets a service resolve the names that its peers see as their own, and may announce. A name that
// the file gives to a service comes first.
func (t *translation) addDefaultHostNames(p *spec, c *types.ServiceConfig) {
	for _, name := range t.project.ServiceNames() {
		peer, job := t.project.Services[name], t.jobOf(name)
		if len(hostNames(c, &peer)) == 0 {
			continue
		}
		host := strings.ToLower(cmp.Or(peer.Hostname, job))
		for _, host := range []string{host, strings.TrimSuffix(host+"."+strings.ToLower(peer.DomainName), ".")} {
			if host != "localhost" && p.Hosts[host] == "" && len(p.Hosts) < jobspec.MaxItems {
				p.Hosts[host] = job
			}
		}
	}
}

// hostNames lists the names under which a service finds another. There are none if they share no network.
func hostNames(from, to *types.ServiceConfig) []string {
	names := map[string]bool{}
	for network, settings := range to.Networks {
		if _, shared := from.Networks[network]; !shared {
			continue
		}
		all := slices.Concat([]string{to.Name, to.ContainerName, to.Hostname}, orZero(settings).Aliases)
		for _, link := range from.Links {
			if service, alias, _ := strings.Cut(link, ":"); service == to.Name {
				all = append(all, alias)
			}
		}
		for _, name := range all {
			names[strings.ToLower(name)] = true
		}
	}
	delete(names, "")
	delete(names, "localhost")
	return slices.Sorted(maps.Keys(names))
}

// addPort returns the name of a port of the task. UDP shares it, since a spec has each number once.
func (s *Service) addPort(number uint32) string {
	name := fmt.Sprint("tcp", number)
	s.spec.Ports[name] = number
	return name
}

func (s *Service) publish(r report, c types.ServicePortConfig) {
	const key = "ports"
	address, _ := netip.ParseAddr(cmp.Or(c.HostIP, "0.0.0.0"))
	published := cmp.Or(c.Published, "0")
	number, err := strconv.ParseUint(published, 10, 16)
	p := jobspec.Publication{Loopback: address.String() == jobspec.Loopback, UDP: c.Protocol == "udp"}
	switch p.Number = int(number); {
	case cmp.Or(c.Protocol, "tcp") != "tcp" && !p.UDP:
		r.refuse(key, "%d/%s: only TCP and UDP can be published; use network_mode: host", c.Target, c.Protocol)
	case err != nil:
		r.refuse(key, "%s:%d: publish it on one port, or leave the number out for any", published, c.Target)
	case !address.IsUnspecified() && !p.Loopback:
		r.refuse(key, "%s: a task may run on any node; leave the address out, or use %s", c.HostIP, jobspec.Loopback)
	default:
		name := s.addPort(c.Target)
		if words := strings.Fields(s.spec.Publish[name]); !slices.Contains(words, p.String()) { // as for 0.0.0.0 and ::
			s.spec.Publish[name] = strings.Join(append(words, p.String()), " ")
		}
	}
}

// setIngressPorts turns the numbers of ports in x-dc.ingress into names. A route without one gets the service's first.
func (s *Service) setIngressPorts(r report, c *types.ServiceConfig) {
	ingress := entry(&s.extension, "ingress")
	if ingress == nil {
		return
	}
	routes := []*yaml.Node{ingress}
	if ingress.Kind == yaml.SequenceNode {
		routes = ingress.Content
	}
	first := ""
	if len(c.Ports) > 0 {
		first = fmt.Sprint(c.Ports[0].Target)
	} else if len(c.Expose) > 0 {
		first = strings.TrimSuffix(c.Expose[0], "/tcp")
	}
	for _, route := range routes {
		if route.Kind == yaml.MappingNode && entry(route, "port") == nil {
			route.Content = append(route.Content, scalar("port"), scalar(first))
		}
		port := cmp.Or(entry(route, "port"), scalar(""))
		if number, err := strconv.ParseUint(port.Value, 10, 16); err == nil {
			*port = *scalar(s.addPort(uint32(number)))
		} else {
			r.refuse(extensionKey+".ingress", "want a mapping such as {host: shop.example, port: 8000}")
		}
	}
}

func scalar(text string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
}
