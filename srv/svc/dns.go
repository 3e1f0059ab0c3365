package svc

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

const (
	zone          = "dc."
	serviceSuffix = ".svc." + zone
	nodeSuffix    = ".node." + zone

	ttlSeconds = 2
	// maxRecords bounds an answer, so that it fits into one TCP message. They are chosen at random.
	maxRecords = 256
	// maxUDPBytes is the EDNS size that avoids fragmentation (DNS Flag Day 2020).
	maxUDPBytes = 1232
	// lookupTimeout is less than the 5 s after which a resolver gives up, and more than settleTime.
	lookupTimeout = 4 * time.Second
)

// DNS answers queries for the zone "dc.". It refuses all others, unless it has upstream servers.
type DNS struct {
	// Lookup is Cache.Lookup.
	Lookup func(ctx context.Context, name string) (*dcpb.SvcService, error)
	// Node returns the host:port of the node with that name.
	Node func(name string) (address string, ok bool)
	// Upstream, if set, returns the ip:port of the servers that are asked about other names, in order.
	Upstream func() []string
}

// Answer makes the reply to a query with one question. It cuts the reply to the size that the transport allows.
func (d *DNS) Answer(ctx context.Context, query *dns.Msg, overUDP bool) *dns.Msg {
	reply, size := new(dns.Msg).SetReply(query), dns.MinMsgSize
	opt := query.IsEdns0()
	switch {
	case query.Opcode != dns.OpcodeQuery:
		reply.Rcode = dns.RcodeNotImplemented
	case len(query.Question) != 1:
		reply.Rcode = dns.RcodeFormatError
	case opt != nil && opt.Version() != 0:
		reply.Rcode = dns.RcodeBadVers
	default:
		reply.Rcode = d.resolve(ctx, query.Question[0], reply)
	}
	if reply.Rcode == dns.RcodeRefused && d.Upstream != nil {
		return d.forward(ctx, query, overUDP)
	}
	reply.RecursionAvailable = d.Upstream != nil // without it, nslookup and host go on to the next server
	reply.Authoritative = reply.Rcode == dns.RcodeSuccess || reply.Rcode == dns.RcodeNameError
	if reply.Authoritative && len(reply.Answer) == 0 {
		reply.Ns = []dns.RR{soa()} // it tells caches how long the absence holds (RFC 2308)
	}
	if opt != nil {
		reply.SetEdns0(maxUDPBytes, false)
		size = int(min(opt.UDPSize(), maxUDPBytes))
	}
	if !overUDP {
		size = dns.MaxMsgSize
	}
	reply.Truncate(size)
	return reply
}

// forward returns the first reply of an upstream server. After a failure, a resolver asks its next server itself.
func (d *DNS) forward(ctx context.Context, query *dns.Msg, overUDP bool) *dns.Msg {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	client := dns.Client{Net: "tcp", Timeout: lookupTimeout / 2}
	if overUDP {
		client.Net = "udp"
	}
	for _, server := range d.Upstream() {
		if reply, _, err := client.ExchangeContext(ctx, query, server); err == nil {
			reply.Compress = true // or it may be larger than it came
			return reply
		}
	}
	return new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)
}

func (d *DNS) resolve(ctx context.Context, q dns.Question, reply *dns.Msg) (rcode int) {
	name := strings.ToLower(q.Name)
	if !dns.IsSubDomain(zone, name) || q.Qclass != dns.ClassINET && q.Qclass != dns.ClassANY {
		return dns.RcodeRefused
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	switch {
	case strings.HasSuffix(name, serviceSuffix):
		return d.service(ctx, strings.TrimSuffix(name, serviceSuffix), q, reply)
	case strings.HasSuffix(name, nodeSuffix):
		address, ok := d.Node(q.Name[:len(name)-len(nodeSuffix)])
		if !ok {
			return dns.RcodeNameError
		}
		return addresses(ctx, q, []*work.Endpoint{{Address: address}}, reply)
	case name == zone && q.Qtype == dns.TypeSOA:
		reply.Answer = []dns.RR{soa()}
	case name != zone && "."+name != serviceSuffix && "."+name != nodeSuffix:
		return dns.RcodeNameError
	}
	return dns.RcodeSuccess
}

// service answers for NAME, which stands for its first port, and for _PORT._tcp.NAME (RFC 2782).
func (d *DNS) service(ctx context.Context, name string, q dns.Question, reply *dns.Msg) (rcode int) {
	port, named := "", false
	if label, rest, ok := strings.Cut(name, "._tcp."); ok && strings.HasPrefix(label, "_") {
		port, name, named = label[1:], rest, true
	}
	name, between := strings.CutPrefix(name, "_tcp.") // it has names below it, so it exists (RFC 8020)
	if jobspec.CheckName(name) != nil {
		return dns.RcodeNameError
	}
	s, err := d.Lookup(ctx, name)
	if err != nil {
		return dns.RcodeServerFailure
	}
	at := slices.IndexFunc(s.Ports, func(p string) bool { return !named || strings.EqualFold(p, port) })
	if s.Gone || named && at < 0 {
		return dns.RcodeNameError
	}
	if at < 0 || between {
		return dns.RcodeSuccess
	}
	endpoints := sample(s.Endpoints, s.Ports[at])
	if q.Qtype != dns.TypeSRV {
		return addresses(ctx, q, endpoints, reply)
	}
	listed := map[string]bool{}
	for _, e := range endpoints {
		host, port, _ := net.SplitHostPort(cmp.Or(e.Published, e.Address))
		number, _ := strconv.ParseUint(port, 10, 16)
		target := e.Node + nodeSuffix
		reply.Answer = append(reply.Answer,
			&dns.SRV{Hdr: header(q.Name, dns.TypeSRV), Weight: 1, Port: uint16(number), Target: target})
		if ip, err := netip.ParseAddr(host); err == nil && !listed[target] {
			listed[target], reply.Extra = true, append(reply.Extra, addressRecord(target, ip))
		}
	}
	return dns.RcodeSuccess
}

// sample returns up to maxRecords endpoints of a port in random order, because most clients use the first.
func sample(all []*work.Endpoint, port string) (some []*work.Endpoint) {
	start := rand.IntN(max(len(all), 1))
	for i := 0; i < len(all) && len(some) < maxRecords; i++ {
		if e := all[(start+i)%len(all)]; e.PortName == port {
			some = append(some, e)
		}
	}
	rand.Shuffle(len(some), func(i, j int) { some[i], some[j] = some[j], some[i] })
	return some
}

// addresses answers with the records of the asked type for the endpoints' hosts, each once.
func addresses(ctx context.Context, q dns.Question, endpoints []*work.Endpoint, reply *dns.Msg) (rcode int) {
	if q.Qtype != dns.TypeA && q.Qtype != dns.TypeAAAA && q.Qtype != dns.TypeANY {
		return dns.RcodeSuccess
	}
	listed, failed := map[netip.Addr]bool{}, false
	for _, e := range endpoints {
		ips, err := hostAddresses(ctx, e.Address)
		failed = failed || err != nil
		for _, ip := range ips {
			if r := addressRecord(q.Name, ip); !listed[ip] && (q.Qtype == dns.TypeANY || q.Qtype == r.Header().Rrtype) {
				listed[ip], reply.Answer = true, append(reply.Answer, r)
			}
		}
	}
	if failed && len(reply.Answer) == 0 {
		return dns.RcodeServerFailure
	}
	return dns.RcodeSuccess
}

// hostAddresses resolves the host of a host:port. It is a name only if a node advertises one.
func hostAddresses(ctx context.Context, address string) ([]netip.Addr, error) {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil
	}
	if dns.IsSubDomain(zone, dns.Fqdn(host)) { // the query could come back here
		return nil, nil
	}
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}

func addressRecord(name string, ip netip.Addr) dns.RR {
	if ip = ip.Unmap(); ip.Is4() {
		return &dns.A{Hdr: header(name, dns.TypeA), A: ip.AsSlice()}
	}
	return &dns.AAAA{Hdr: header(name, dns.TypeAAAA), AAAA: ip.AsSlice()}
}

func soa() dns.RR {
	return &dns.SOA{
		Hdr: header(zone, dns.TypeSOA), Ns: zone, Mbox: "hostmaster." + zone,
		Serial: 1, Refresh: 3600, Retry: 600, Expire: 86400, Minttl: ttlSeconds,
	}
}

func header(name string, kind uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: ttlSeconds}
}
