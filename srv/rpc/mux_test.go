package rpc

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
)

// testTLS gives settings under which both sides show a certificate, and believe any.
func testTLS(t testing.TB) (server, client *tls.Config) {
	public, private, _ := ed25519.GenerateKey(nil)
	der, err := x509.CreateCertificate(nil, &x509.Certificate{SerialNumber: big.NewInt(1)}, &x509.Certificate{}, public, private)
	if err != nil {
		t.Fatal(err)
	}
	own := []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}
	return &tls.Config{Certificates: own, ClientAuth: tls.RequestClientCert, SessionTicketsDisabled: true}, &tls.Config{Certificates: own, InsecureSkipVerify: true}
}

// A port serves beat.
type port struct {
	address        string
	local          *Local
	server, client *tls.Config
}

func servePort(t testing.TB, admit grpc.UnaryServerInterceptor, wires bool, options ...grpc.ServerOption) *port {
	p := &port{local: NewLocal()}
	p.server, p.client = testTLS(t)
	small, creds := NewMuxServer(p.local, admit), credentials.NewTLS(p.server)
	if wires {
		creds = small.Credentials(p.server)
	}
	srv := grpc.NewServer(append(options, grpc.Creds(creds))...)
	health.RegisterHealthServer(p.local, beat{})
	health.RegisterHealthServer(srv, beat{})
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p.address = lis.Addr().String()
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(lis) }()
	t.Cleanup(func() { srv.Stop(); small.Close(); <-done })
	return p
}

func (p *port) dial(ctx context.Context) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", p.address)
}

func (p *port) mux(t testing.TB, settings *tls.Config) *Mux {
	cc, err := grpc.NewClient(p.address, grpc.WithTransportCredentials(credentials.NewTLS(settings)))
	if err != nil {
		t.Fatal(err)
	}
	m := NewMux(cc, MuxConfig{Dial: p.dial, TLS: settings, Address: "here:1"})
	t.Cleanup(func() { m.Close(); cc.Close() })
	return m
}

// waitLink calls until the wire is open.
func waitLink(t testing.TB, m *Mux) *link {
	t.Helper()
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if l := m.open(); l != nil {
			return l
		}
	}
	t.Fatal("the wire does not open")
	return nil
}

func TestAWireCanWaitForCallsThatSucceed(t *testing.T) {
	p := servePort(t, nil, true)
	m := p.mux(t, p.client)
	m.cfg.OpenAfter = 2
	for i, service := range []string{"fail", "fail", "fail", "", ""} {
		_, _ = health.NewHealthClient(m).Check(t.Context(), &health.HealthCheckRequest{Service: service})
		m.mu.Lock()
		if m.opening {
			t.Errorf("call %d has opened a wire", i)
		}
		m.mu.Unlock()
	}
	waitLink(t, m)
}

func TestCallsOnAWireAreToldApart(t *testing.T) {
	m := conns(t)["wire"].(*Mux)
	l := waitLink(t, m)
	c := health.NewHealthClient(m)
	var wg sync.WaitGroup
	for i := range 64 {
		wg.Go(func() {
			for range 50 {
				service := ""
				if i%2 == 0 {
					service = "fail"
				}
				_, err := c.Check(t.Context(), &health.HealthCheckRequest{Service: service})
				if got := FromStatus(err); service == "" && got != nil || service != "" && !errors.Is(got, dc.Busy) {
					t.Errorf("service %q: got %v", service, got)
				}
			}
		})
	}
	wg.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last < 64*50 || len(l.calls) != 0 {
		t.Errorf("%d calls went by the wire and %d are left, want all and none", l.last, len(l.calls))
	}
}

func TestACallerThatGivesUpEndsTheCallOnAWire(t *testing.T) {
	m := conns(t)["wire"].(*Mux)
	c := health.NewHealthClient(m)
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(20*time.Millisecond, cancel)
	_, err := c.Check(ctx, &health.HealthCheckRequest{Service: "hang"})
	if got := FromStatus(err); !errors.Is(got, dc.Interrupted) {
		t.Errorf("got %v, want interrupted", got)
	}
	if err := <-hung; !errors.Is(err, context.Canceled) {
		t.Errorf("the service saw %v, want that the caller is gone", err)
	}
	ctx, cancel = context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	_, err = c.Check(ctx, &health.HealthCheckRequest{Service: "hang"})
	if got := FromStatus(err); !errors.Is(got, dc.Unavailable) {
		t.Errorf("got %v, want the deadline as unavailable", got)
	}
	if err := <-hung; err == nil {
		t.Error("the service saw no end of its time")
	}
}

func TestALargeCallDoesNotHoldUpTheWire(t *testing.T) {
	m := conns(t)["wire"].(*Mux)
	l := waitLink(t, m)
	if _, err := health.NewHealthClient(m).Check(t.Context(), &health.HealthCheckRequest{Service: strings.Repeat("x", 2*muxCallBytes)}); err != nil {
		t.Fatal(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last != 0 {
		t.Errorf("%d calls went by the wire, want none", l.last)
	}
}

func TestAnUnknownMethodOfAWireIsUnsupported(t *testing.T) {
	m := conns(t)["wire"].(*Mux)
	err := m.Invoke(t.Context(), "/no.Such/Method", &health.HealthCheckRequest{}, &health.HealthCheckResponse{})
	if got := FromStatus(err); !errors.Is(got, dc.Unsupported) {
		t.Errorf("got %v, want unsupported", got)
	}
}

// The server is of an earlier version.
func TestANodeWithoutWiresIsCalledByGRPC(t *testing.T) {
	p := servePort(t, nil, false)
	m := p.mux(t, p.client)
	for settled, deadline := false, time.Now().Add(10*time.Second); !settled; {
		if _, err := health.NewHealthClient(m).Check(t.Context(), &health.HealthCheckRequest{}); err != nil || time.Now().After(deadline) {
			t.Fatalf("%v, or the server was not found to be of an earlier version", err)
		}
		m.mu.Lock()
		settled = time.Until(m.retry) > muxRetry
		m.mu.Unlock()
	}
}

// A broken wire leaves the outcome of its calls unknown, and a new one is opened.
func TestABrokenWireIsUnavailableAndOpensAgain(t *testing.T) {
	m := conns(t)["wire"].(*Mux)
	l := waitLink(t, m)
	answer := make(chan error, 1)
	go func() {
		_, err := health.NewHealthClient(m).Check(t.Context(), &health.HealthCheckRequest{Service: "hang"})
		answer <- err
	}()
	for under := 0; under == 0; time.Sleep(time.Millisecond) {
		l.mu.Lock()
		under = len(l.calls)
		l.mu.Unlock()
	}
	l.mu.Lock()
	l.out = append(l.out, 0xff, 0xff, 0xff) // damage
	chans.Wake(l.wake)
	l.mu.Unlock()
	if got := FromStatus(<-answer); !errors.Is(got, dc.Unavailable) {
		t.Errorf("got %v, want unavailable", got)
	}
	<-hung
	if again := waitLink(t, m); again == l {
		t.Error("the broken wire is still in use")
	}
}

func TestCallsOnAWireAreAdmittedWithTheirPeer(t *testing.T) {
	p := servePort(t, func(ctx context.Context, _ any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
		from, _ := peer.FromContext(ctx)
		certificates := from.AuthInfo.(credentials.TLSInfo).State.PeerCertificates
		return nil, status.Error(codes.PermissionDenied, fmt.Sprint(len(certificates), metadata.ValueFromIncomingContext(ctx, AddressKey)))
	}, true)
	m := p.mux(t, p.client)
	waitLink(t, m)
	_, err := health.NewHealthClient(m).Check(t.Context(), &health.HealthCheckRequest{})
	if got := FromStatus(err); !errors.Is(got, dc.Denied) || !strings.Contains(got.Error(), "1 [here:1]") {
		t.Errorf("got %v, want denied, with the certificate and the address", got)
	}
}

func TestAStrangerGetsNoWire(t *testing.T) {
	p := servePort(t, nil, true)
	stranger := p.client.Clone()
	stranger.Certificates = nil
	w, err := dialWire(t.Context(), MuxConfig{Dial: p.dial, TLS: stranger})
	if err == nil {
		defer w.close()
		if err = w.send(nil); err == nil {
			_, err = w.receive(0)
		}
	}
	if err == nil {
		t.Error("a ping was answered")
	}
}

// pipeWire joins a Mux and a server without a socket. While frozen is set, what either writes is lost.
func pipeWire(t *testing.T, frozen *atomic.Bool) *Mux {
	server, client := testTLS(t)
	local := NewLocal()
	health.RegisterHealthServer(local, beat{})
	s := NewMuxServer(local, nil)
	m := NewMux(nil, MuxConfig{TLS: client, Dial: func(context.Context) (net.Conn, error) {
		near, far := net.Pipe()
		go func() { _, _, _ = s.Credentials(server).ServerHandshake(lossy{far, frozen}) }()
		return lossy{near, frozen}, nil
	}})
	t.Cleanup(func() { m.Close(); s.Close() })
	return m
}

type lossy struct {
	net.Conn
	frozen *atomic.Bool
}

func (c lossy) Write(b []byte) (int, error) {
	if c.frozen.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestAQuietWireStaysAndASilentOneEndsOnBothSides(t *testing.T) {
	ended := make(chan error, 1)
	defer func(was chan error) { hung = was }(hung)
	synctest.Test(t, func(t *testing.T) {
		hung = make(chan error, 1) // of the bubble, so that time passes
		var frozen atomic.Bool
		m := pipeWire(t, &frozen)
		l := waitLink(t, m)
		go func() {
			_, err := health.NewHealthClient(m).Check(t.Context(), &health.HealthCheckRequest{Service: "hang"})
			ended <- FromStatus(err)
		}()
		if time.Sleep(time.Hour); m.open() != l || len(ended) > 0 {
			t.Fatal("a wire with nothing but pings has ended")
		}
		frozen.Store(true)
		if time.Sleep(wireSilence + time.Second); len(ended) == 0 || len(hung) == 0 {
			t.Fatalf("after the silence: %d callers and %d handlers have ended, want 1 each", len(ended), len(hung))
		}
	})
	if err := <-ended; !errors.Is(err, dc.Unavailable) {
		t.Errorf("got %v, want unavailable", err)
	}
}

// The node is stopped: the socket fills up, and every caller still leaves at its deadline.
func TestCallersDoNotWaitForASocketThatIsFull(t *testing.T) {
	p := servePort(t, nil, false)
	p.server.NextProtos = []string{wireProtocol}
	lis, err := tls.Listen("tcp", "127.0.0.1:0", p.server)
	if err != nil {
		t.Fatal(err)
	}
	defer lis.Close()
	p.address = lis.Addr().String()
	m := p.mux(t, p.client)
	m.open()
	deaf, err := lis.Accept()
	if err != nil || deaf.(*tls.Conn).Handshake() != nil {
		t.Fatal("no handshake: ", err)
	}
	defer deaf.(*tls.Conn).NetConn().Close()
	l := waitLink(t, m)
	begin, request := time.Now(), &health.HealthCheckRequest{Service: strings.Repeat("x", muxDirect/2)}
	for queued := true; queued; {
		var id uint64
		if id, _, queued = l.call(t.Context(), "/a/b", request, proto.Size(request)); queued {
			l.cancel(id)
			runtime.Gosched()
		}
	}
	if took := time.Since(begin); took >= wireSilence-time.Second {
		t.Errorf("a caller was held up for %s", took)
	}
}

func BenchmarkCalls(b *testing.B) {
	p := servePort(b, nil, true)
	m := p.mux(b, p.client)
	waitLink(b, m)
	for _, way := range []struct {
		name string
		cc   grpc.ClientConnInterface
	}{{"grpc", m.cc}, {"wire", m}} {
		for _, callers := range []int{1, 64} {
			b.Run(fmt.Sprintf("%s/%d", way.name, callers), func(b *testing.B) {
				b.ReportAllocs()
				b.SetParallelism(max(1, callers/2))
				c := health.NewHealthClient(way.cc)
				one := func() {
					if _, err := c.Check(context.Background(), &health.HealthCheckRequest{}); err != nil {
						b.Error(err)
					}
				}
				if callers == 1 {
					for b.Loop() {
						one()
					}
					return
				}
				b.RunParallel(func(pb *testing.PB) {
					for pb.Next() {
						one()
					}
				})
			})
		}
	}
}
