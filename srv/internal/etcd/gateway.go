package etcd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
)

// maxJSONBytes leaves room for base64 and for the names of fields.
const maxJSONBytes = 2 * dc.MaxEtcdRequestBytes

// newHTTPServer serves each method at the paths that etcd's API declares for it. etcd's generated gateway needs a gRPC
// connection for streams, which would lose the caller, and it reads requests of any size.
func (s *Server) newHTTPServer(ctx context.Context) *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /version", serveVersion)
	mux.HandleFunc("GET /health", s.serveHealth)
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		writeError(w, status.Errorf(codes.NotFound, "%.20s %.200q is not supported", r.Method, r.URL.Path))
	})
	route := func(path, name string) {
		serve := func(w http.ResponseWriter, r *http.Request) { s.serveJSON(w, r, name, s.methods[name].stream != nil) }
		mux.HandleFunc("POST /v3/"+path, serve)
		mux.HandleFunc("POST /v3beta/"+path, serve)
	}
	for name := range s.methods {
		if strings.HasPrefix(name, "/"+lockName) || strings.HasPrefix(name, "/"+electionName) {
			_, path, _ := strings.Cut(name, ".")
			route(strings.ToLower(path), name)
		}
	}
	services := etcdserverpb.File_rpc_proto.Services()
	for i := range services.Len() {
		for service, j := services.Get(i), 0; j < service.Methods().Len(); j++ {
			m := service.Methods().Get(j)
			name := "/" + string(service.FullName()) + "/" + string(m.Name())
			rule := proto.GetExtension(m.Options(), annotations.E_Http).(*annotations.HttpRule)
			for _, rule := range append([]*annotations.HttpRule{rule}, rule.GetAdditionalBindings()...) {
				if path, ok := strings.CutPrefix(rule.GetPost(), "/v3/"); ok {
					route(path, name)
				}
			}
		}
	}
	return &http.Server{
		Handler:     refuseBrowsers(mux),
		ReadTimeout: dc.EtcdTransferTimeout, WriteTimeout: dc.EtcdTransferTimeout, IdleTimeout: dc.EtcdIdleTimeout,
		MaxHeaderBytes: dc.MaxEtcdHeaderBytes, ErrorLog: slog.NewLogLogger(s.cfg.Log.Handler(), slog.LevelWarn),
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext: func(ctx context.Context, nc net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, nc.(*conn))
		},
	}
}

// refuseBrowsers keeps web pages from acting as the anonymous user. Browsers send Origin with every POST. No origin is
// trusted, since DNS rebinding can give a page that of the gateway.
func refuseBrowsers(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, fromPage := r.Header["Origin"]; fromPage {
			writeError(w, status.Error(codes.PermissionDenied, "requests from web pages are refused"))
			return
		}
		next.ServeHTTP(w, r)
	})
}

func (s *Server) serveJSON(w http.ResponseWriter, r *http.Request, name string, stream bool) {
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		writeError(w, status.Errorf(codes.Unimplemented, "the Content-Encoding %.40q is not supported", encoding))
		return
	}
	t := &jsonTransport{ctx: r.Context(), w: w, control: http.NewResponseController(w), body: r.Body, stream: stream}
	if value := r.Header.Get("Grpc-Metadata-" + rpctypes.MetadataRequireLeaderKey); value != "" {
		t.ctx = metadata.NewIncomingContext(t.ctx, metadata.Pairs(rpctypes.MetadataRequireLeaderKey, value))
	}
	// A stream whose requests may go on arriving uses up its connection. The others, such as a single keep-alive, are
	// read at once.
	duplex := stream && (r.ContentLength < 0 || r.ContentLength > smallRequestBytes)
	var err error
	if duplex {
		w.Header().Set("Connection", "close")
		err = cmp.Or(t.control.EnableFullDuplex(), t.control.SetReadDeadline(time.Time{}))
	} else if stream {
		t.ahead, err = io.ReadAll(r.Body)
		t.body = http.NoBody
	}
	if err = malformed(err); err == nil {
		err = s.dispatch(connOf(t.ctx), name, t)
	}
	if duplex {
		_ = t.control.SetReadDeadline(time.Now()) // ends a read that is under way
	}
	t.finish(err)
}

// A jsonTransport reads requests from the body of an HTTP request. It writes the responses of a stream as lines.
type jsonTransport struct {
	ctx     context.Context
	control *http.ResponseController
	stream  bool

	reading sync.Mutex
	body    io.Reader
	ahead   []byte // read from body, and not decoded yet

	writing        sync.Mutex
	w              http.ResponseWriter
	sent, finished bool
}

func (t *jsonTransport) Context() context.Context     { return t.ctx }
func (t *jsonTransport) SetHeader(metadata.MD) error  { return nil }
func (t *jsonTransport) SendHeader(metadata.MD) error { return nil }
func (t *jsonTransport) SetTrailer(metadata.MD)       {}

func (t *jsonTransport) RecvMsg(any) error {
	return status.Error(codes.Internal, "a request must be read with a reservation")
}

func (t *jsonTransport) receive(m proto.Message, r *reservation) error {
	t.reading.Lock()
	defer t.reading.Unlock()
	ahead := bytes.NewReader(t.ahead)
	in := &meteredReader{ctx: t.ctx, from: io.MultiReader(ahead, t.body), memory: r}
	defer in.stop()
	var text json.RawMessage
	var err error
	if t.stream {
		d := json.NewDecoder(in)
		err = d.Decode(&text)
		t.ahead, _ = io.ReadAll(io.MultiReader(d.Buffered(), ahead)) // both are in memory
	} else if text, err = io.ReadAll(in); len(text) == 0 {
		text = []byte("{}")
	}
	switch {
	case in.refusal != nil:
		return in.refusal
	case err == io.EOF:
		return err
	case err != nil:
		return malformed(err)
	}
	return decodeJSON(text, m)
}

func decodeJSON(text []byte, m proto.Message) error {
	if bytes.Count(text, []byte("{")) > dc.MaxEtcdRequestMessages { // keys and values are in base64
		return rpctypes.ErrGRPCTooManyOps
	}
	if err := unmarshalKnown(text, m); err != nil {
		return malformed(err)
	}
	if proto.Size(m) > dc.MaxEtcdRequestBytes {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return nil
}

func (t *jsonTransport) SendMsg(m any) error {
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m.(proto.Message))
	if err != nil {
		return err
	}
	var line bytes.Buffer
	if t.stream {
		line.WriteString(`{"result":`)
	}
	if err := json.Compact(&line, text); err != nil { // protojson adds spaces at random
		return err
	}
	if t.stream {
		line.WriteString("}\n")
	}
	t.writing.Lock()
	defer t.writing.Unlock()
	if t.finished {
		return rpctypes.ErrGRPCCanceled
	}
	if !t.sent {
		t.sent = true
		t.w.Header().Set("Content-Type", "application/json")
	}
	t.extendDeadline()
	if _, err = t.w.Write(line.Bytes()); err == nil && t.stream {
		err = t.control.Flush()
	}
	return err
}

func (t *jsonTransport) extendDeadline() {
	_ = t.control.SetWriteDeadline(time.Now().Add(dc.EtcdTransferTimeout)) // the write fails if it is closed
}

// finish reports how the call has ended, and keeps goroutines that outlive it away from the connection.
func (t *jsonTransport) finish(err error) {
	t.reading.Lock()
	t.body, t.ahead = http.NoBody, nil
	t.reading.Unlock()
	t.writing.Lock()
	defer t.writing.Unlock()
	t.finished = true
	t.extendDeadline()
	switch {
	case err == nil:
	case t.stream:
		e := describeError(err)
		e.GRPCCode, e.HTTPCode = e.Code, httpStatus(e.Code)
		if t.sent {
			_ = json.NewEncoder(t.w).Encode(map[string]jsonError{"error": e}) // the client may have left
		} else {
			writeJSON(t.w, e.HTTPCode, map[string]jsonError{"error": e})
		}
	case !t.sent:
		writeError(t.w, err)
	}
}

// A meteredReader reads one request within the limits of size, memory and time.
type meteredReader struct {
	ctx     context.Context
	from    io.Reader
	memory  *reservation
	size    int64
	timeout *time.Timer // runs while memory is held
	refusal error
}

func (m *meteredReader) Read(p []byte) (int, error) {
	n, err := m.from.Read(p)
	if m.size += int64(n); m.size > maxJSONBytes {
		m.refusal = rpctypes.ErrGRPCRequestTooLarge
	} else {
		m.refusal = m.memory.grow(m.ctx, m.size)
	}
	if m.refusal != nil {
		return 0, m.refusal
	}
	if m.memory.held > 0 && m.timeout == nil {
		m.timeout = time.AfterFunc(dc.EtcdTransferTimeout, connOf(m.ctx).end)
	}
	return n, err
}

func (m *meteredReader) stop() {
	if m.timeout != nil {
		m.timeout.Stop()
	}
}

// A jsonError has the fields of etcd's errors. Those of streams have the last two.
type jsonError struct {
	Error    string     `json:"error,omitempty"`
	Code     codes.Code `json:"code"`
	Message  string     `json:"message"`
	GRPCCode codes.Code `json:"grpc_code,omitempty"`
	HTTPCode int        `json:"http_code,omitempty"`
}

func describeError(err error) jsonError {
	s := status.Convert(err)
	return jsonError{Code: s.Code(), Message: s.Message()}
}

func writeError(w http.ResponseWriter, err error) {
	e := describeError(err)
	e.Error = e.Message
	writeJSON(w, httpStatus(e.Code), e)
}

func writeJSON[T any](w http.ResponseWriter, code int, body T) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(body) // the client may have left
}

func httpStatus(code codes.Code) int {
	switch code {
	case codes.InvalidArgument, codes.OutOfRange, codes.FailedPrecondition:
		return http.StatusBadRequest
	case codes.NotFound:
		return http.StatusNotFound
	case codes.PermissionDenied:
		return http.StatusForbidden
	case codes.ResourceExhausted:
		return http.StatusTooManyRequests
	case codes.Unimplemented:
		return http.StatusNotImplemented
	case codes.Unavailable:
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}
