package main

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"net/http/httputil"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"missingos/scheduler/driver/proxy"
)

// A server answers requests by the table that it has last been sent.
type server struct {
	options
	log         *accessLog
	proxy       httputil.ReverseProxy
	selfSigned  *tls.Certificate
	routed      chan struct{} // closed when there is a table
	connections chan struct{}
	bodyTimeout time.Duration // stallTimeout for the bodies of requests; shorter in tests

	table      atomic.Pointer[table]
	client     atomic.Pointer[proxy.Client]
	thumbprint atomic.Pointer[string]

	requests atomic.Int64                 // that are under way
	recent   atomic.Pointer[atomic.Int64] // those of them that have begun since drain has last looked
	draining atomic.Bool
	unrouted counters

	windowBudget, replayBudget budget

	// Only apply uses these.
	routes       *proxy.Routes
	certificates map[string]certificate
}

// A table never changes.
type table struct {
	hosts    map[string]*host
	backends map[backendKey]*backend
	replaced chan struct{} // closed when there is a newer one
}

type host struct {
	routes []*route // the longest path first
	source string   // the name of its certificate; empty if it is not meant to have one
	certificate
}

type certificate struct {
	pair    *tls.Certificate // nil if there is none
	problem string
}

type route struct {
	host, path, job string
	backends        []*backend
	timeout         time.Duration // see answerTimeout
	*counters
}

func newServer(o options, log io.Writer) (*server, error) {
	s := &server{
		options: o, log: &accessLog{out: log}, routed: make(chan struct{}), bodyTimeout: stallTimeout,
		connections: make(chan struct{}, MaxConnections), certificates: map[string]certificate{},
		windowBudget: budget{free: windowBudgetBytes}, replayBudget: budget{free: replayBudgetBytes},
	}
	s.table.Store(&table{replaced: make(chan struct{})})
	s.recent.Store(new(atomic.Int64))
	s.proxy = s.reverseProxy()
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "no certificate for this host; see dcctl ingress status"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(10, 0, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	s.selfSigned = &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
	return s, err
}

// apply must not be called concurrently.
func (s *server) apply(u update) {
	switch {
	case u.Thumbprint != "":
		s.thumbprint.Store(&u.Thumbprint)
	case u.Credential != nil:
		if client, err := proxy.NewClient(u.Credential); err != nil {
			fmt.Fprintf(s.log, "cannot reach private tasks: %v\n", err)
		} else {
			s.client.Store(client)
		}
	case u.Certificate != nil:
		if s.setCertificate(u.Certificate); s.routes != nil {
			s.rebuild()
		}
	case u.Routes != nil:
		first := s.routes == nil
		s.routes = u.Routes
		if s.rebuild(); first {
			close(s.routed)
		}
	}
}

func (s *server) setCertificate(sent *proxy.Certificate) {
	c := certificate{problem: sent.Problem}
	if len(sent.PEM) > 0 {
		if pair, err := tls.X509KeyPair(sent.PEM, sent.PEM); err != nil {
			// The library's text may quote from the secret.
			c.problem = "the secret does not hold a key and its certificates in PEM"
		} else {
			c.pair = &pair
		}
	}
	if s.certificates[sent.Name] = c; c == (certificate{}) {
		delete(s.certificates, sent.Name)
	}
}

// rebuild replaces the table. Connections to tasks and counters carry over.
func (s *server) rebuild() {
	old := s.table.Load()
	t := &table{hosts: map[string]*host{}, backends: map[backendKey]*backend{}, replaced: make(chan struct{})}
	for _, sent := range s.routes.All {
		h := cmp.Or(t.hosts[sent.Host], &host{})
		t.hosts[sent.Host], h.source = h, cmp.Or(h.source, sent.Certificate)
		r := &route{host: sent.Host, path: sent.Path, job: sent.Job, counters: new(counters)}
		r.timeout = cmp.Or(sent.Timeout, answerTimeout)
		if before := old.hosts[r.host].match(r.path); before != nil && before.path == r.path && before.job == r.job {
			r.counters = before.counters
		}
		for _, e := range sent.Endpoints {
			key := backendKey{e.Address, e.Private, sent.JobID}
			t.backends[key] = cmp.Or(t.backends[key], old.backends[key], &backend{backendKey: key})
			r.backends = append(r.backends, t.backends[key])
		}
		// Two jobs have a route only while it moves from one to the other.
		if at := slices.IndexFunc(h.routes, func(other *route) bool { return other.path == r.path }); at < 0 {
			h.routes = append(h.routes, r)
		} else if len(r.backends) > 0 {
			h.routes[at] = r
		}
	}
	for name, h := range t.hosts {
		slices.SortStableFunc(h.routes, func(a, b *route) int { return len(b.path) - len(a.path) })
		s.findCertificate(name, h)
		if before := old.hosts[name]; h.problem != "" && (before == nil || before.problem != h.problem) {
			fmt.Fprintf(s.log, "the certificate of %s: %q\n", name, h.problem)
		}
	}
	s.table.Store(t)
	close(old.replaced)
	for key, b := range old.backends {
		if t.backends[key] == nil {
			b.retire()
		}
	}
}

func (s *server) findCertificate(name string, h *host) {
	if s.tlsPort == 0 {
		h.source = ""
	} else if h.source == "" && s.acme != "" {
		h.source = acmeCertificate(name)
	}
	if h.certificate = s.certificates[h.source]; h.pair != nil && h.pair.Leaf.VerifyHostname(name) != nil {
		h.certificate = certificate{problem: "the certificate in the secret is not valid for this host"}
	}
}

func (s *server) certificateFor(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if h := s.table.Load().hosts[hostName(hello.ServerName)]; h != nil && h.pair != nil {
		return h.pair, nil
	}
	return s.selfSigned, nil
}

// hostName takes the port and a final dot from the host of a request.
func hostName(authority string) string {
	name, _, _ := strings.Cut(authority, ":")
	return strings.ToLower(strings.TrimSuffix(name, "."))
}

// match finds the route with the longest path that is the clean path, or a directory above it. h may be nil.
func (h *host) match(path string) *route {
	if h == nil {
		return nil
	}
	for _, r := range h.routes {
		if rest, ok := strings.CutPrefix(path, r.path); ok && (r.path == "/" || rest == "" || rest[0] == '/') {
			return r
		}
	}
	return nil
}
