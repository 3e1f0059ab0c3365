package rpc

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials"
)

// A strangerPort is a shared port in memory, whose strangers are accepted and then left waiting.
type strangerPort struct {
	t      *testing.T
	creds  credentials.TransportCredentials
	member *tls.Config
}

func newStrangerPort(t *testing.T, limits StrangerLimits) *strangerPort {
	server, client := testTLS(t)
	server.ClientAuth, server.SessionTicketsDisabled = tls.RequestClientCert, true
	client.NextProtos = []string{"h2"}
	strangers := NewStrangers(nil, limits)
	t.Cleanup(func() { _ = strangers.Close() })
	go func() {
		for c, err := strangers.Accept(); err == nil; c, err = strangers.Accept() {
			go func() { _, _ = io.Copy(io.Discard, c); _ = c.Close() }()
		}
	}()
	return &strangerPort{t, NewMuxServer(NewLocal(), nil).CredentialsWithStrangers(server, strangers), client}
}

// connect gives the client's end of a connection, after a handshake unless settings is nil.
func (p *strangerPort) connect(settings *tls.Config) net.Conn {
	near, far := net.Pipe()
	p.t.Cleanup(func() { _ = near.Close() })
	go func() { _, _, _ = p.creds.ServerHandshake(far) }()
	if settings != nil {
		if err := tls.Client(near, settings).Handshake(); err != nil {
			p.t.Fatal(err)
		}
	}
	synctest.Wait()
	return near
}

func (p *strangerPort) stranger() net.Conn {
	settings := p.member.Clone()
	settings.Certificates = nil
	return p.connect(settings)
}

func (p *strangerPort) wantOpen(what string, c net.Conn, want bool) {
	p.t.Helper()
	_ = c.SetReadDeadline(time.Now().Add(time.Millisecond))
	_, err := c.Read(make([]byte, 1))
	if open := errors.Is(err, os.ErrDeadlineExceeded); open != want {
		p.t.Errorf("%s: open is %v (%v), want %v", what, open, err, want)
	}
}

func TestStrangersAreBoundedInNumberAndTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newStrangerPort(t, StrangerLimits{Handshakes: 2, Connections: 2, Life: time.Minute})
		member, first := p.connect(p.member), p.stranger()
		for range 3 {
			_ = p.stranger().Close()
			synctest.Wait()
		}
		second := p.stranger()
		p.wantOpen("a stranger, after others came and left", first, true)
		third := p.stranger()
		p.wantOpen("the oldest of too many strangers", first, false)
		p.wantOpen("the second stranger", second, true)
		p.wantOpen("the newest stranger", third, true)
		time.Sleep(time.Minute)
		p.wantOpen("a stranger whose time is over", third, false)
		p.wantOpen("a member", member, true)
	})
}

func TestSilentConnectionsDoNotKeepMembersOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newStrangerPort(t, StrangerLimits{Handshakes: 2, Connections: 2, Life: time.Minute})
		before := p.connect(p.member)
		first, second := p.connect(nil), p.connect(nil)
		after := p.connect(p.member)
		p.wantOpen("the oldest of too many handshakes", first, false)
		p.wantOpen("the second handshake", second, true)
		p.wantOpen("a member that came before them", before, true)
		p.wantOpen("a member that came after them", after, true)
	})
}
