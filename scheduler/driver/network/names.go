package network

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/jobspec"
)

// hostNames gives the addresses of the names that a private task resolves besides NAME.svc.dc, as far as they never
// change.
func hostNames(s *jobspec.Spec) map[string]netip.Addr {
	own, names := ownAddress(s), map[string]netip.Addr{"localhost": localhost}
	// The sandbox has the host's name. That of a task with docker is only in its hostsFile.
	if name, err := os.Hostname(); err == nil && name != "" && name != "localhost" && !s.Docker.Enabled {
		names[strings.ToLower(name)] = own
	}
	for _, a := range s.WithoutLivePeers().Hosts {
		if names[a.Host] = own; a.Job != s.Name {
			names[a.Host] = proxy.HeldAddress(s.Connect, a.Job)
		}
	}
	return names
}

var localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})

func ownAddress(s *jobspec.Spec) netip.Addr {
	if needsGateway(s) {
		return proxy.TaskAddress
	}
	return localhost
}

// ownNames are those of a task with docker. The full one is first, for `hostname -f`.
func ownNames(t *driver.Task) string {
	full := strings.TrimSuffix(t.Hostname()+"."+t.Spec.Docker.Domainname, ".")
	short, _, _ := strings.Cut(full, ".")
	return strings.Join(slices.Compact([]string{full, t.Hostname(), short}), " ")
}

func mayHaveHosts(s *jobspec.Spec) bool { return len(s.Hosts) > 0 || s.HasLivePeers() }

// hostsFile replaces the host's /etc/hosts, whose entries would hide those of the spec, and whose addresses an image
// cannot reach.
func hostsFile(t *driver.Task) (text []byte) {
	if s := t.Spec; !s.Private || s.Image == "" && !mayHaveHosts(s) {
		return nil
	}
	names := hostNames(t.Spec)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		text = fmt.Appendf(text, "%s\t%s\n", names[name], name)
	}
	if t.Spec.Docker.Enabled {
		text = fmt.Appendf(text, "%s\t%s\n", ownAddress(t.Spec), ownNames(t))
	}
	return append(text, "::1\tlocalhost ip6-localhost ip6-loopback\n"...)
}

// resolverFile is a private task's resolv.conf. With egress it has the host's search domains, which are tried last.
func (n *Networks) resolverFile(t *driver.Task) []byte {
	if !t.Spec.Private {
		return nil
	}
	text := fmt.Appendf(nil, "nameserver %s\n", proxy.GatewayAddress)
	if !t.Spec.Egress {
		return text
	}
	host, _ := os.ReadFile(n.cfg.ResolverFile)
	for line := range strings.Lines(string(host)) {
		if words := strings.Fields(line); len(words) > 1 && (words[0] == "search" || words[0] == "domain") {
			text = fmt.Appendln(text, strings.Join(words, " "))
		}
	}
	return append(text, "options ndots:0\n"...)
}
