package rpc

import (
	"crypto/tls"
	"net"
	"sync"
)

// Peers are the open connections that nodes have made to a server, whatever their protocol. TLS checks a certificate
// once, so this is the way to end a connection when what is trusted changes.
type Peers struct {
	// Verify repeats the handshake's check. A connection that was still being set up during Close is refused by it.
	Verify func(tls.ConnectionState) error

	mu    sync.Mutex
	conns map[net.Conn]tls.ConnectionState
}

// add keeps a connection until it is closed. p may be nil.
func (p *Peers) add(under *watchedConn, state tls.ConnectionState) error {
	if p == nil || len(state.PeerCertificates) == 0 {
		return nil
	}
	raw, before := under.Conn, under.closed
	under.closed = func() {
		if before != nil {
			before()
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.conns, raw)
	}
	p.mu.Lock()
	if p.conns == nil {
		p.conns = map[net.Conn]tls.ConnectionState{}
	}
	p.conns[raw] = state
	p.mu.Unlock()
	err := p.Verify(state)
	if err != nil {
		_ = under.Close()
	}
	return err
}

// Close ends the connections that refuse picks. refuse must not block.
func (p *Peers) Close(refuse func(tls.ConnectionState) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for raw, state := range p.conns {
		if refuse(state) {
			_ = raw.Close()
			delete(p.conns, raw)
		}
	}
}
