package etcd

import (
	"bufio"
	"bytes"
	"context"
	"crypto/x509"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
)

// echoLeases answers each keep-alive with the caller's uid as the TTL.
type echoLeases struct {
	etcdserverpb.UnimplementedLeaseServer
}

func (echoLeases) LeaseKeepAlive(stream etcdserverpb.Lease_LeaseKeepAliveServer) error {
	who, _ := dc.PrincipalOf(stream.Context())
	for {
		r, err := stream.Recv()
		if err == nil {
			err = stream.Send(&etcdserverpb.LeaseKeepAliveResponse{ID: r.ID, TTL: int64(who.UID)})
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// LeaseTimeToLive answers with a key whose size is the ID.
func (echoLeases) LeaseTimeToLive(
	_ context.Context, r *etcdserverpb.LeaseTimeToLiveRequest,
) (*etcdserverpb.LeaseTimeToLiveResponse, error) {
	return &etcdserverpb.LeaseTimeToLiveResponse{Keys: [][]byte{make([]byte, r.ID)}}, nil
}

// A front is a server without a key space, for what is decided before a call reaches one.
type front struct {
	*Server
	address string
	rpc     *grpc.ClientConn
	revoked atomic.Bool
	stop    func()
}

const frontUID = 7

func newFront(t *testing.T) *front {
	before := goleak.IgnoreCurrent()
	f := &front{}
	caller := func(context.Context) (dc.Principal, error) {
		if f.revoked.Load() {
			return dc.Principal{}, dc.Denied
		}
		return dc.Principal{UID: frontUID}, nil
	}
	f.Server = New(Config{
		Log:   slog.New(slog.DiscardHandler),
		Login: func(context.Context, *x509.Certificate) (Caller, error) { return caller, nil },
	})
	etcdserverpb.RegisterLeaseServer(f.methods, echoLeases{})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f.address = l.Addr().String()
	if f.rpc, err = dial(f.address); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); f.Serve(ctx, l) }()
	f.stop = func() { cancel(); <-done }
	t.Cleanup(func() {
		f.stop()
		f.rpc.Close()
		http.DefaultClient.CloseIdleConnections()
		goleak.VerifyNone(t, before)
		if !f.memory.ShareOf(frontUID).TryAcquire(dc.MaxEtcdRequestMemory/2) ||
			!f.calls.ShareOf(frontUID).TryAcquire(dc.MaxEtcdCalls/2) {
			t.Error("memory or calls are still held")
		}
	})
	return f
}

func dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(streamWindowBytes))
}

func (f *front) post(t *testing.T, path string, body io.Reader) *http.Response {
	t.Helper()
	response, err := http.Post("http://"+f.address+path, "application/json", body)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { response.Body.Close() })
	return response
}

func nestedTxn(depth int) *etcdserverpb.TxnRequest {
	txn := &etcdserverpb.TxnRequest{}
	for range depth {
		op := &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestTxn{RequestTxn: txn}}
		txn = &etcdserverpb.TxnRequest{Success: []*etcdserverpb.RequestOp{op}}
	}
	return txn
}

func TestRefusalsInGRPC(t *testing.T) {
	f, key := newFront(t), []byte("k")
	unknown := &etcdserverpb.Compare{Key: key}
	unknown.ProtoReflect().SetUnknown(binary.AppendUvarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1))
	compares := func(c ...*etcdserverpb.Compare) proto.Message { return &etcdserverpb.TxnRequest{Compare: c} }
	for _, c := range []struct {
		method  string
		request proto.Message
		want    string
	}{
		{"KV/Put", &etcdserverpb.PutRequest{Value: make([]byte, dc.MiB)}, "etcdserver: key is not provided"},
		{"KV/Put", &etcdserverpb.PutRequest{Value: make([]byte, 8*dc.MiB)}, "etcdserver: request is too large"},
		{"KV/Put", &etcdserverpb.PutRequest{Key: key, Value: key, IgnoreValue: true}, "etcdserver: value is provided"},
		{"KV/Range", &etcdserverpb.RangeRequest{Key: key, SortOrder: 9}, "etcdserver: invalid sort option"},
		{"KV/Txn", compares(unknown), "field 99 of Compare is not supported"},
		{"KV/Txn", compares(&etcdserverpb.Compare{Key: key, Target: 9}), "the target 9 of Compare is not supported"},
		{"KV/Txn", compares(make([]*etcdserverpb.Compare, 500_000)...), "etcdserver: too many operations in txn request"},
		{"KV/Txn", nestedTxn(1000), "etcdserver: too many operations in txn request"},
		{"Auth/Authenticate", &etcdserverpb.AuthenticateRequest{}, "etcdserver: authentication is not enabled"},
		{"Cluster/MemberAdd", &etcdserverpb.MemberAddRequest{}, "method MemberAdd not implemented"},
		{"KV/Other", &etcdserverpb.PutRequest{}, `method "/etcdserverpb.KV/Other" is not supported`},
	} {
		err := f.rpc.Invoke(t.Context(), "/etcdserverpb."+c.method, c.request, &etcdserverpb.TxnResponse{})
		if got := status.Convert(err).Message(); got != c.want {
			t.Errorf("%s: got %q, want %q", c.method, got, c.want)
		}
	}
}

// The client sends only the first bytes of each request.
func TestCompressedHugeAndCutRequests(t *testing.T) {
	f := newFront(t)
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	for frame, want := range map[string]string{
		"\x01\x00\x00\x00\x01x": "compressed requests are not supported",
		"\x00\xff\xff\xff\xffx": "etcdserver: request is too large",
		"\x00\x00\x10\x00\x00x": "the request is cut off",
		"":                      "the call has no request",
	} {
		url := "http://" + f.address + etcdserverpb.KV_Put_FullMethodName
		response, err := (&http.Client{Transport: transport}).Post(url, "application/grpc", strings.NewReader(frame))
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if got := response.Header.Get("Grpc-Message"); got != want {
			t.Errorf("%q: got %q, want %q", frame, got, want)
		}
	}
}

func TestCallsBeyondTheLimitAreRefused(t *testing.T) {
	f := newFront(t)
	calls := f.calls.ShareOf(frontUID)
	calls.TryAcquire(dc.MaxEtcdCalls / 2)
	defer calls.Release(dc.MaxEtcdCalls / 2)
	_, err := etcdserverpb.NewAuthClient(f.rpc).AuthStatus(t.Context(), &etcdserverpb.AuthStatusRequest{})
	if rpctypes.Error(err) != rpctypes.ErrTooManyRequests {
		t.Errorf("got %v", err)
	}
}

func TestUnreadResponseHoldsMemory(t *testing.T) {
	f := newFront(t)
	free := func() bool {
		memory := f.responses.ShareOf(frontUID)
		ok := memory.TryAcquire(dc.MaxEtcdResponseMemory / 2)
		if ok {
			memory.Release(dc.MaxEtcdResponseMemory / 2)
		}
		return ok
	}
	stream, err := f.rpc.NewStream(t.Context(), &grpc.StreamDesc{}, etcdserverpb.Lease_LeaseTimeToLive_FullMethodName)
	if err != nil {
		t.Fatal(err)
	}
	stream.SendMsg(&etcdserverpb.LeaseTimeToLiveRequest{ID: dc.MiB})
	if _, err := stream.Header(); err != nil || free() {
		t.Fatalf("the response is unread and holds no memory; error %v", err)
	}
	var response etcdserverpb.LeaseTimeToLiveResponse
	if err := stream.RecvMsg(&response); err != nil || len(response.Keys[0]) != dc.MiB || !free() {
		t.Errorf("the response is wrong or still holds memory; error %v", err)
	}
}

func TestOpenConnectionLosesItsRights(t *testing.T) {
	f := newFront(t)
	auth := etcdserverpb.NewAuthClient(f.rpc)
	if _, err := auth.AuthStatus(t.Context(), &etcdserverpb.AuthStatusRequest{}); err != nil {
		t.Fatal(err)
	}
	f.revoked.Store(true)
	_, err := auth.AuthStatus(t.Context(), &etcdserverpb.AuthStatusRequest{})
	if rpctypes.Error(err) != rpctypes.ErrPermissionDenied {
		t.Errorf("got %v", err)
	}
	if _, err := grpc_health_v1.NewHealthClient(f.rpc).Check(t.Context(), nil); err != nil {
		t.Errorf("health: %v", err)
	}
}

func TestGateway(t *testing.T) {
	f := newFront(t)
	for _, c := range []struct {
		path, body string
		code       int
		want       string
	}{
		{"/v3beta/auth/status", "", 200, `"raft_term":"1"`},
		{"/v3/lease/keepalive", `{"ID":1} {"ID":"2"}`, 200, `{"ID":"1","TTL":"7"}}` + "\n" + `{"result":{"ID":"2"`},
		{"/v3/lease/keepalive", `{"ID":1} {"ID":`, 200, `{"error":{"code":3,"message":"malformed request`},
		{"/v3/kv/put", `{}`, 400, `{"error":"etcdserver: key is not provided","code":3,`},
		{"/v3/lease/keepalive", `{"header":{"a":[{}]},"ID":"1","TTL":"30"}`, 200, `{"ID":"1","TTL":"7"}`},
		{"/v3/kv/txn", `{"a":{"target":"b"},"compare":[{"target":"VALUE"}]}`, 400, "key is not provided"},
		{"/v3/kv/txn", `{"a":1,"compare":[{"target":"VALEU"}]}`, 400, `\"VALEU\" is not a value of target`},
		{"/v3/lock/unlock", `{}`, 400, "key is not provided"},
		{"/v3beta/election/resign", `{}`, 500, "field must be provided"},
		{"/v3/kv/put", `{"value":"` + strings.Repeat("A", 5*dc.MiB/2) + `"}`, 400, "request is too large"},
		{"/v3/kv/txn", `{"compare":[` + strings.Repeat("{},", 100_000) + `{}]}`, 400, "too many operations"},
		{"/v3/maintenance/defragment", `{}`, 200, "header"},
		{"/v3/maintenance/snapshot", `{}`, 501, "dcctl backup create"},
		{"/v2/keys", `{}`, 404, "/v2/keys"},
	} {
		response := f.post(t, c.path, strings.NewReader(c.body))
		got, _ := io.ReadAll(response.Body)
		if response.StatusCode != c.code || !bytes.Contains(got, []byte(c.want)) {
			t.Errorf("%s %.40s: got %d %s, want %d %s", c.path, c.body, response.StatusCode, got, c.code, c.want)
		}
	}
}

// After DNS rebinding, a stranger's page has the same origin as the gateway.
func TestTheGatewayRefusesAllWebPages(t *testing.T) {
	request := newFront(t).post(t, "/v3/auth/status", http.NoBody).Request.Clone(t.Context())
	request.Host = "rebound.example"
	request.Header.Set("Origin", "http://rebound.example")
	transport := &http.Transport{DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	if response.Body.Close(); response.StatusCode != http.StatusForbidden {
		t.Errorf("got %s", response.Status)
	}
}

func TestStreamsAnswerEachRequestAndEndWithTheListener(t *testing.T) {
	f := newFront(t)
	stream, err := etcdserverpb.NewLeaseClient(f.rpc).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	body, requests := io.Pipe()
	defer requests.Close()
	lines := bufio.NewScanner(f.post(t, "/v3/lease/keepalive", io.MultiReader(strings.NewReader("{}"), body)).Body)
	for range 3 {
		if !lines.Scan() || lines.Text() != `{"result":{"TTL":"7"}}` {
			t.Fatalf("got %q, %v", lines.Text(), lines.Err())
		}
		io.WriteString(requests, "{}\n")
		stream.Send(&etcdserverpb.LeaseKeepAliveRequest{})
		if r, err := stream.Recv(); r.GetTTL() != frontUID {
			t.Fatalf("got %v, %v", r, err)
		}
	}
	f.stop()
	if _, err := stream.Recv(); err == nil {
		t.Error("the stream has outlived the listener")
	}
}

func FuzzDecodeTxn(f *testing.F) {
	seed, _ := proto.Marshal(nestedTxn(3))
	f.Add(seed)
	f.Add([]byte(`{"other":[{}],"compare":[{"target":"MOD","result":null}],"failure":null}`))
	f.Add([]byte(`{"compare":[{"key":"aw==","target":"MOD"}],"success":[{"request_put":{"key":"aw=="}}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, decode := range []func([]byte, proto.Message) error{decodeProto, decodeJSON} {
			r := &etcdserverpb.TxnRequest{}
			err := decode(data, r)
			if err == nil && len(r.ProtoReflect().GetUnknown()) > 0 {
				t.Errorf("%q has a field that is ignored", data)
			} else if err == nil {
				_, err = txnRequest(r)
			}
			if _, ok := status.FromError(err); !ok {
				t.Errorf("%q gives %v, which is no status", data, err)
			}
		}
	})
}
