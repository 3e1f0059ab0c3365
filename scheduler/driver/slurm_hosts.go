package driver

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// lookupTimeout bounds the wait for DNS at the start of a task of sbatch.
const lookupTimeout = 2 * time.Second

// A machineName is what the host's resolver says about the host's own name.
type machineName struct {
	names     []string // the canonical one first
	addresses []netip.Addr
}

// nameInDNS asks once, so that a server that does not answer delays only the first job.
var nameInDNS = sync.OnceValue(func() (m machineName) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	host, _ := os.Hostname() // uname(2) does not fail
	if m.addresses, _ = net.DefaultResolver.LookupNetIP(ctx, "ip", host); len(m.addresses) == 0 {
		return m
	}
	for i, a := range m.addresses {
		m.addresses[i] = a.Unmap()
	}
	if canonical, err := net.DefaultResolver.LookupCNAME(ctx, host); err == nil {
		m.names = []string{strings.TrimSuffix(canonical, ".")}
	}
	return m
})

// slurmHosts returns the /etc/hosts of a task of sbatch, or nil if the host's will do (docs/design/slurm.md).
func slurmHosts(ctx context.Context, t *Task) []byte {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", t.NodeHost)
	if err != nil || len(addresses) == 0 {
		return nil
	}
	host, _ := os.Hostname()
	text, _ := os.ReadFile("/etc/hosts") // a host may lack it
	return hostsWithNode(string(text), host, t.Env["DC_NODE"], addresses[0].Unmap(), nameInDNS)
}

// hostsWithNode makes the machine's name resolve to the node's address, and that address to a name which the job's
// other nodes know. It returns nil if programs can tell already that the node's name means this machine.
func hostsWithNode(text, host, node string, address netip.Addr, inDNS func() machineName) []byte {
	if isLocalName(host) {
		return nil
	}
	m, rest := cutMachine(text, host)
	if m.addresses == nil && host != node { // the node's own name is found through the search list
		m = inDNS()
	}
	if slices.Contains(m.addresses, address) ||
		host == node && (address.IsLoopback() || !slices.ContainsFunc(m.addresses, netip.Addr.IsLoopback)) {
		return nil
	}
	names := m.names
	if !slices.Contains(names, host) {
		names = append(slices.Clip(names), host)
	}
	own := fmt.Sprintf("%s\t%s\n", address, strings.Join(names, " "))
	if address.IsLoopback() { // its first name stays localhost
		return []byte(rest + own)
	}
	return fmt.Appendf(nil, "%s\t%s.node.dc\n%s%s", address, node, own, rest)
}

// cutMachine takes a machine's name and its aliases out of a hosts(5) file.
func cutMachine(text, host string) (m machineName, rest string) {
	var out strings.Builder
	for line := range strings.Lines(text) {
		entry, _, _ := strings.Cut(line, "#")
		words := append(strings.Fields(entry), "")
		address, err := netip.ParseAddr(words[0])
		if err != nil || !slices.ContainsFunc(words[1:], func(w string) bool { return strings.EqualFold(w, host) }) {
			out.WriteString(strings.TrimSuffix(line, "\n") + "\n")
			continue
		}
		m.addresses = append(m.addresses, address)
		var kept []string
		for _, name := range words[1 : len(words)-1] {
			if isLocalName(name) {
				kept = append(kept, name)
			} else if !slices.Contains(m.names, name) {
				m.names = append(m.names, name)
			}
		}
		if kept != nil {
			fmt.Fprintf(&out, "%s\t%s\n", words[0], strings.Join(kept, " "))
		}
	}
	return m, out.String()
}

func isLocalName(name string) bool {
	return name == "" || strings.HasPrefix(name, "localhost") || strings.HasPrefix(name, "ip6-")
}
