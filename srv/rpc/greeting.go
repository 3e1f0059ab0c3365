package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"

	"google.golang.org/grpc/credentials"
)

// greetSuffix ends the ALPN name of a protocol that begins with a greeting. A node that does not know these names
// picks the plain one, and the connection has no greeting.
const greetSuffix = "+greet/1"

// A Greeting is a conversation that both ends of a connection hold after the TLS handshake and before any call. It must
// read exactly what the other end sends. An error refuses the connection. Otherwise the connection is closed when valid
// ends.
type Greeting func(conn io.ReadWriter, state tls.ConnectionState) (valid context.Context, err error)

// offer lists the protocols for a handshake, best first.
func (g Greeting) offer(protocols ...string) []string {
	var all []string
	for _, p := range protocols {
		if g != nil {
			all = append(all, p+greetSuffix)
		}
		all = append(all, p)
	}
	return all
}

func isWire(state tls.ConnectionState) bool {
	return strings.TrimSuffix(state.NegotiatedProtocol, greetSuffix) == wireProtocol
}

// run holds the greeting if the handshake has agreed on one. conn is the TLS connection over under.
func (g Greeting) run(ctx context.Context, conn net.Conn, state tls.ConnectionState, under *watchedConn) error {
	if !strings.HasSuffix(state.NegotiatedProtocol, greetSuffix) {
		return nil
	}
	if len(state.PeerCertificates) == 0 {
		return errors.New("only nodes of this cluster may send a greeting")
	}
	raw := under.Conn
	cut := func() { _ = raw.Close() }
	defer context.AfterFunc(ctx, cut)()
	valid, err := g(conn, state)
	if err != nil {
		return err
	}
	stop := context.AfterFunc(valid, cut)
	under.closed = func() { stop() }
	return nil
}

// ClientCredentials are those of a gRPC client that uses TLS with these settings, and then greets the server.
func ClientCredentials(settings *tls.Config, greet Greeting) credentials.TransportCredentials {
	settings = settings.Clone()
	settings.NextProtos = greet.offer("h2")
	return greetingClient{credentials.NewTLS(settings), greet}
}

type greetingClient struct {
	credentials.TransportCredentials
	greet Greeting
}

func (c greetingClient) Clone() credentials.TransportCredentials { return c }

func (c greetingClient) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	under := &watchedConn{Conn: newSocket(raw)}
	conn, auth, err := c.TransportCredentials.ClientHandshake(ctx, authority, under)
	if err != nil {
		return nil, nil, err
	}
	info, _ := auth.(credentials.TLSInfo)
	if err := c.greet.run(ctx, conn, info.State, under); err != nil {
		_ = raw.Close()
		return nil, nil, err
	}
	return corkedConn{conn, corkOf(raw)}, auth, nil
}
