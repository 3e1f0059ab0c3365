package proxy

import (
	"errors"
	"net"
	"strings"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

const (
	maxQueries    = 256 // that are being answered; more are dropped
	maxQueryBytes = 1232
	addressTTL    = 2 // seconds, as on the node's resolver

	// A program connects as soon as it has the address, so the answer waits until that can work: for the daemon's first
	// word, and a little for a service whose first task /dc/svc may be listing already. Resolvers give up after 5 s.
	firstUpdateTimeout = 3 * time.Second
	firstTaskTimeout   = time.Second
)

// serveDNS answers for the services in connect. No other name exists.
func (p *proxy) serveDNS() {
	slots := make(chan struct{}, maxQueries)
	for {
		query := make([]byte, maxQueryBytes)
		n, from, err := p.resolver.ReadFrom(query)
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(acceptPause)
			continue
		}
		select {
		case slots <- struct{}{}:
			go func() {
				defer func() { <-slots }()
				if answer, err := p.answer(query[:n]); err == nil {
					_, _ = p.resolver.WriteTo(answer, from)
				}
			}()
		default:
		}
	}
}

func (p *proxy) answer(query []byte) ([]byte, error) {
	var parser dnsmessage.Parser
	header, err := parser.Start(query)
	if err != nil {
		return nil, err
	}
	q, err := parser.Question()
	if err != nil || header.Response {
		return nil, errors.New("not a query")
	}
	m := dnsmessage.Message{Questions: []dnsmessage.Question{q}, Header: dnsmessage.Header{
		ID: header.ID, OpCode: header.OpCode, Response: true, Authoritative: true,
		RecursionDesired: header.RecursionDesired, RecursionAvailable: true,
	}}
	name, isService := strings.CutSuffix(strings.ToLower(q.Name.String()), ".svc.dc.")
	switch s := p.services[name]; {
	case header.OpCode != 0:
		m.RCode = dnsmessage.RCodeNotImplemented
	case !isService:
		m.RCode = dnsmessage.RCodeNameError
	case s == nil:
		m.RCode = dnsmessage.RCodeNameError
		p.note("resolve "+name, nil, "%s.svc.dc does not resolve: the spec does not have connect: [%[1]s]", name)
	case q.Type == dnsmessage.TypeA:
		p.await(firstUpdateTimeout, func() bool { return s.known && p.identity != nil })
		if !p.await(firstTaskTimeout, func() bool { return len(s.listeners) > 0 }) {
			p.note("connect "+name, nil, "connections to %s.svc.dc are refused: it has no healthy task yet", name)
		}
		m.Answers = []dnsmessage.Resource{{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: dnsmessage.ClassINET, TTL: addressTTL},
			Body:   &dnsmessage.AResource{A: s.address.As4()},
		}}
	}
	return m.Pack()
}
