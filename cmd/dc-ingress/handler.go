package main

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"path"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http/httpguts"
)

const challengePath = "/.well-known/acme-challenge/"

var tokenForm = regexp.MustCompile(`^[A-Za-z0-9_-]{22,256}$`)

// statusClientGone is counted for a request whose client has left, as nginx does.
const statusClientGone = 499

// An exchange is one request and its response.
type exchange struct {
	http.ResponseWriter
	request    *http.Request
	host, path string       // by which the route is found
	route      *route       // nil if there is none
	task       string       // the address of the last one that was tried
	body       *requestBody // nil if the request has none
	upload     *upload      // nil until a task is sent that
	declined   bool         // the task has answered and closed its connection without the rest
	isCall     bool         // of gRPC
	messages   *messages    // the body of a call, once a task is sent that in HTTP/2
	status     int
	announced  int64 // the length of the task's response, if that is known
	bytes      int64
	err        error
}

type exchangeKey struct{}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	began, recent := time.Now(), s.recent.Load()
	x := &exchange{ResponseWriter: w, request: r, host: hostName(r.Host), isCall: isCall(r)}
	recent.Add(1)
	requests := s.requests.Add(1)
	defer func() { // also when the proxy aborts a response that was cut short
		recent.Add(-1)
		s.requests.Add(-1)
		s.record(x, began)
	}()
	// A client of gRPC repeats a call only once after a GOAWAY, so it gets none until this server accepts no more.
	if s.draining.Load() && r.Header.Get("Upgrade") == "" && !x.isCall {
		w.Header().Set("Connection", "close")
	}
	if x.isCall {
		w.Header()["Date"], w.Header()["Content-Length"] = nil, nil // the client would take them for metadata
		defer x.endCall()
	} else if r.ContentLength != 0 {
		x.body = newRequestBody(w, r.Body, s.bodyTimeout)
		defer x.endBody()
	}
	h := s.table.Load().hosts[x.host]
	var plain bool
	x.path, plain = cleanPath(r.URL.Path)
	switch x.route = h.match(x.path); {
	case !plain || r.Method == http.MethodConnect:
		x.refuse(http.StatusBadRequest, "the ingress takes only paths without . and ..")
	case !httpguts.ValidHeaderFieldName(r.Method) || !httpguts.ValidHostHeader(r.Host): // HTTP/2 lets them through
		x.refuse(http.StatusBadRequest, "the method or the host is malformed")
	case s.answerChallenge(x, h):
	case x.route == nil:
		x.refuse(http.StatusNotFound, "the ingress has no route for this host and path")
	case h.source != "" && r.TLS == nil && x.isCall:
		x.refuse(http.StatusPermanentRedirect, "this host needs TLS, at port "+strconv.Itoa(s.tlsPort))
	case h.source != "" && r.TLS == nil:
		target := "https://" + strings.TrimSuffix(x.host+":"+strconv.Itoa(s.tlsPort), ":443")
		http.Redirect(x, r, target+requestTarget(r.URL), http.StatusPermanentRedirect)
	case requests > MaxRequests:
		x.refuse(http.StatusServiceUnavailable, "the ingress has too many requests (MaxRequests)")
	default:
		w.Header()["Content-Type"] = nil // or one would be guessed where the task sends none
		s.proxy.ServeHTTP(x, r.WithContext(context.WithValue(r.Context(), exchangeKey{}, x)))
		x.resetIfCut()
	}
}

// cleanPath refuses dot segments. The task gets the path as it came, and might read them in another way.
func cleanPath(p string) (clean string, ok bool) {
	if p == "" {
		return "/", true
	}
	for segment := range strings.FieldsFuncSeq(p, func(r rune) bool { return r == '/' || r == '\\' }) {
		if name, _, _ := strings.Cut(segment, ";"); name == "." || name == ".." {
			return "", false
		}
	}
	return path.Clean(p), p[0] == '/'
}

// answerChallenge answers http-01 (RFC 8555, 8.3) for any token. The answer is of use only to the cluster's account. It
// does so for unknown hosts too, whose routes may be on their way.
func (s *server) answerChallenge(x *exchange, h *host) bool {
	token, ok := strings.CutPrefix(x.path, challengePath)
	thumbprint := s.thumbprint.Load()
	if !ok || thumbprint == nil || h != nil && h.source != acmeCertificate(x.host) || !tokenForm.MatchString(token) {
		return false
	}
	x.Header().Set("Content-Type", "text/plain")
	_, _ = io.WriteString(x, token+"."+*thumbprint)
	return true
}

func (s *server) reverseProxy() httputil.ReverseProxy {
	return httputil.ReverseProxy{
		Rewrite: rewrite, Transport: s, BufferPool: &copyBuffers, ErrorLog: log.New(s.log, "", 0),
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) { w.(*exchange).fail(r, err) },
	}
}

// rewrite replaces all that a client says about its own origin.
func rewrite(p *httputil.ProxyRequest) {
	header := p.Out.Header
	for name := range header {
		if isForwarded(name) {
			delete(header, name)
		}
	}
	// Another protocol, such as h2c, would carry requests that the ingress does not see.
	upgrade := header["Upgrade"]
	if upgrade != nil && (!strings.EqualFold(upgrade[0], "websocket") || p.Out.Body != nil) {
		delete(header, "Upgrade")
		delete(header, "Connection")
	}
	delete(header, "Expect") // the client is told to continue when a task has taken the connection
	client, _, _ := net.SplitHostPort(p.In.RemoteAddr)
	values := []string{client, p.In.Host, "http"}
	if p.In.TLS != nil {
		values[2] = "https"
	}
	header["X-Forwarded-For"], header["X-Real-Ip"] = values[:1:1], values[:1:1]
	header["X-Forwarded-Host"], header["X-Forwarded-Proto"] = values[1:2:2], values[2:]
}

// isForwarded also knows the spellings with underscores, which CGI and its heirs take for the same.
func isForwarded(name string) bool {
	if strings.Contains(name, "_") {
		name = http.CanonicalHeaderKey(strings.ReplaceAll(name, "_", "-"))
	}
	switch name {
	case "Forwarded", "X-Forwarded", "X-Real-Ip", "X-Client-Ip", "True-Client-Ip", "Proxy":
		return true
	}
	return strings.HasPrefix(name, "X-Forwarded-")
}

func (x *exchange) fail(r *http.Request, err error) {
	switch x.err = err; {
	case r.Context().Err() != nil:
		x.WriteHeader(statusClientGone)
	case errors.Is(err, errRequestBody):
		x.refuse(http.StatusBadRequest, errRequestBody.Error())
	case errors.Is(err, errNoTask):
		x.refuse(http.StatusServiceUnavailable, errNoTask.Error())
	case errors.Is(err, os.ErrDeadlineExceeded):
		x.refuse(http.StatusGatewayTimeout, "the service has not answered in time")
	default:
		x.refuse(http.StatusBadGateway, "the service has not answered")
	}
}

func (x *exchange) Unwrap() http.ResponseWriter { return x.ResponseWriter }

func (x *exchange) WriteHeader(status int) {
	x.status = status
	early := x.isUploading()
	if early && x.request.ProtoMajor == 1 {
		// Otherwise net/http would now discard the rest of the body, or later take it for the next request.
		_ = http.NewResponseController(x.ResponseWriter).EnableFullDuplex()
		x.Header().Set("Connection", "close")
	}
	if x.awaitsAcceptedBody() && x.request.Method != http.MethodHead {
		x.Header().Del("Content-Length") // curl ignores a reset once it has that many bytes
	}
	x.ResponseWriter.WriteHeader(status)
	if early {
		_ = x.FlushError()
	}
}

func (x *exchange) Write(b []byte) (n int, err error) {
	if x.status == 0 {
		x.status = http.StatusOK
	}
	err = x.unstalled(func() error { n, err = x.ResponseWriter.Write(b); return err })
	x.bytes += int64(n)
	if err == nil && x.bytes < x.announced { // ReverseProxy flushes only a body of unknown length
		err = x.FlushError()
	}
	return n, err
}

// FlushError is for http.ResponseController.
func (x *exchange) FlushError() error {
	return x.unstalled(http.NewResponseController(x.ResponseWriter).Flush)
}

// unstalled bounds a write to a stream of HTTP/2. The kernel does that for a whole connection.
func (x *exchange) unstalled(write func() error) error {
	if x.request.ProtoMajor == 2 {
		control := http.NewResponseController(x.ResponseWriter)
		_ = control.SetWriteDeadline(time.Now().Add(stallTimeout))
		defer control.SetWriteDeadline(time.Time{})
	}
	return write()
}

const bufferBytes = 32 << 10

var copyBuffers buffers

type buffers struct{ pool sync.Pool }

func (b *buffers) Get() []byte {
	if buffer, ok := b.pool.Get().(*[bufferBytes]byte); ok {
		return buffer[:]
	}
	return make([]byte, bufferBytes)
}

func (b *buffers) Put(buffer []byte) { b.pool.Put((*[bufferBytes]byte)(buffer)) }
