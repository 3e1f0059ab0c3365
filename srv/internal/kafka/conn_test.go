package kafka

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
)

// A wire is the client's end of a connection to a server whose only password is ada's "secret". Its handlers that need
// a login answer with an empty response.
type wire struct {
	net.Conn
	log     bytes.Buffer
	server  *Server
	revoked bool
	done    chan struct{}
}

func dial(ctx context.Context) *wire {
	w, denied := &wire{done: make(chan struct{})}, dc.Errorf(dc.Denied, "", "", "refused")
	s := New(Config{
		Log:       slog.New(slog.NewTextHandler(&w.log, nil)),
		Anonymous: func(context.Context) (Caller, error) { return nil, denied },
		Login: func(_ context.Context, user, password string) (Caller, error) {
			if user != "ada" || password != "secret" {
				return nil, denied
			}
			return func(context.Context) (dc.Principal, error) {
				if w.revoked {
					return dc.Principal{}, denied
				}
				return dc.Principal{UID: 1000}, nil
			}, nil
		},
	})
	for key, a := range s.apis {
		if !a.open {
			a.handle = func(_ *conn, _ context.Context, r kmsg.Request) kmsg.Response { return r.ResponseKind() }
			s.apis[key] = a
		}
	}
	w.server = s
	var server net.Conn
	w.Conn, server = net.Pipe()
	go func() { defer close(w.done); s.serveConn(ctx, server, nil) }()
	return w
}

func framed(r kmsg.Request, version int16) []byte {
	r.SetVersion(version)
	return kmsg.NewRequestFormatter().AppendRequest(nil, r, 7)
}

// ask returns the response to some bytes, or nil if the connection is closed instead.
func (w *wire) ask(request []byte) []byte {
	var size uint32
	if _, err := w.Write(request); err != nil || binary.Read(w, binary.BigEndian, &size) != nil {
		<-w.done
		return nil
	}
	response := make([]byte, size)
	_, _ = io.ReadFull(w, response) // the tests check the content
	return response
}

func (w *wire) login(token string) error {
	w.ask(framed(&kmsg.SASLHandshakeRequest{Mechanism: "PLAIN"}, 1))
	response := w.ask(framed(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(token)}, 1))
	return kerr.ErrorForCode(int16(binary.BigEndian.Uint16(response[4:])))
}

func TestOnlyAPasswordOpensAConnection(t *testing.T) {
	metadata := framed(&kmsg.MetadataRequest{}, 1)
	for token, want := range map[string]error{
		"\x00ada\x00secret": nil, "ada\x00ada\x00secret": nil, "root\x00ada\x00secret": kerr.SaslAuthenticationFailed,
		"\x00ada\x00wrong": kerr.SaslAuthenticationFailed, "": kerr.SaslAuthenticationFailed,
	} {
		synctest.Test(t, func(t *testing.T) {
			w := dial(t.Context())
			if got := w.login(token); got != want || (w.ask(metadata) != nil) != (want == nil) {
				t.Errorf("%q: got %v, want %v and an answer only after nil", token, got, want)
			}
			if w.revoked = true; w.ask(metadata) != nil {
				t.Errorf("%q: it is served after its key was revoked", token)
			}
		})
	}
	synctest.Test(t, func(t *testing.T) {
		w := dial(t.Context())
		w.ask(framed(&kmsg.SASLHandshakeRequest{Mechanism: "PLAIN"}, 0))
		if w.ask([]byte("\x00\x00\x00\x0b\x00ada\x00secret")) == nil || w.ask(metadata) == nil {
			t.Errorf("a bare token: %s", &w.log)
		}
	})
}

func TestANewerApiVersionsIsAnsweredInVersionZero(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var response kmsg.ApiVersionsResponse
		err := response.ReadFrom(dial(t.Context()).ask(framed(&kmsg.ApiVersionsRequest{}, 4))[4:])
		if err != nil || response.ErrorCode != kerr.UnsupportedVersion.Code || len(response.ApiKeys) == 0 {
			t.Errorf("got %+v, %v", response, err)
		}
	})
}

func TestBadRequestsEndTheConnectionAndAreNamed(t *testing.T) {
	// Its array of topics claims an entry for each of its bytes.
	claims := append(framed(&kmsg.ProduceRequest{}, 3), make([]byte, 4*dc.MiB)...)
	binary.BigEndian.PutUint32(claims[len(claims)-4*dc.MiB-4:], 4*dc.MiB)
	binary.BigEndian.PutUint32(claims, uint32(len(claims)-4))
	for _, tt := range []struct {
		login   bool
		request []byte
		want    string
	}{
		{false, framed(&kmsg.MetadataRequest{}, 1), "Metadata needs a login"},
		{false, []byte("\x00\x01\x00\x00\x00\x00"), "MaxKafkaLoginBytes"},
		{false, []byte("\x16\x03\x01\x02\x00\x01"), "speaks TLS"},
		{true, []byte("\x7f\xff\xff\xff\x00\x00"), "MaxKafkaBurstBytes"},
		{true, []byte("\x00\x20\x00\x00\x00\x03"), "MaxKafkaRequestBytes"},
		{true, []byte("\x00\x00\x00\x02\x00\x03"), "header of the request is malformed"},
		{true, []byte("\x00\x00\x00\x0b\x00\x03\x00\x01\x00\x00\x00\x07\xff\xff\x00"), "Metadata version 1 is malformed"},
		{true, framed(&kmsg.EndTxnRequest{}, 0), "EndTxn (26) version 0 is not supported"},
		{true, framed(&kmsg.MetadataRequest{}, 12), "Metadata (3) version 12 is not supported"},
		{true, claims, "MaxKafkaPartitions"},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := dial(t.Context())
			if tt.login && w.login("\x00ada\x00secret") != nil {
				t.Fatal("no login")
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			if w.ask(tt.request) != nil || !strings.Contains(w.log.String(), tt.want) {
				t.Errorf("want %q, got the log %q", tt.want, &w.log)
			}
			if runtime.ReadMemStats(&after); after.TotalAlloc-before.TotalAlloc > 16*dc.MiB {
				t.Errorf("%s: %d bytes were allocated", tt.want, after.TotalAlloc-before.TotalAlloc)
			}
		})
	}
}

func TestSilentClientsAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		<-dial(t.Context()).done
		w := dial(t.Context())
		if w.login("\x00ada\x00secret") != nil || w.ask([]byte("\x00\x00\x01\x00\x00\x03")) != nil {
			t.Error("a truncated request was answered")
		}
		if got, want := time.Since(began), dc.KafkaLoginTimeout+dc.KafkaTransferTimeout; got != want {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestALargeRequestWaitsForMemoryAndMayArriveSlowly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := dial(t.Context())
		share := w.server.requestPool.ShareOf(1000)
		if w.login("\x00ada\x00secret") != nil || !share.TryAcquire(dc.MaxKafkaRequestMemory/2) {
			t.Fatal("no login, or no memory")
		}
		time.AfterFunc(2*time.Minute, func() { share.Release(dc.MaxKafkaRequestMemory / 2) })
		request := framed(produceRequest(0, make([]byte, dc.MaxKafkaBurstBytes-100)), 7)
		for part := range slices.Chunk(request[:len(request)-1], dc.MiB) {
			_, _ = w.Write(part) // the last write fails too
			time.Sleep(time.Second)
		}
		if w.ask(request[len(request)-1:]) == nil {
			t.Error(&w.log)
		}
	})
}

func FuzzRequests(f *testing.F) {
	f.Add(framed(&kmsg.ApiVersionsRequest{}, 3))
	f.Add(framed(&kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: "t"}}}, 8))
	f.Add(framed(&kmsg.FetchRequest{Topics: make([]kmsg.FetchRequestTopic, 1)}, fetchByID))
	f.Fuzz(func(t *testing.T, requests []byte) {
		w := dial(t.Context())
		if err := w.login("\x00ada\x00secret"); err != nil {
			t.Fatal(err)
		}
		go func() { _, _ = w.Write(requests); _ = w.Close() }()
		_, _ = io.Copy(io.Discard, w)
		<-w.done // without a panic
	})
}
