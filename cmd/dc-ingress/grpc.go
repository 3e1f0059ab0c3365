package main

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
)

// The status codes of gRPC that the ingress gives itself.
const (
	codeCanceled           = 1
	codeUnknown            = 2
	codeDeadlineExceeded   = 4
	codeResourceExhausted  = 8
	codeFailedPrecondition = 9
	codeUnimplemented      = 12
	codeInternal           = 13
	codeUnavailable        = 14
)

// equivalents has the HTTP status of each code, as google/rpc/code.proto gives it.
var equivalents = [...]int{200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401}

// goAwayText is that of net/http's error for a stream above the last one of a GOAWAY. The error is not exported. If its
// text changes, such calls are no longer sent again, and a test fails.
const goAwayText = "http2: Transport received Server's graceful shutdown GOAWAY"

// isCall tells whether a request is one of gRPC. gRPC-Web has other content types, and is ordinary HTTP.
func isCall(r *http.Request) bool {
	rest, ok := strings.CutPrefix(r.Header.Get("Content-Type"), "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';') && r.ProtoMajor == 2 && r.Method == http.MethodPost
}

// roundTripCall sends a call to a task of its route. It tries again only if the task has certainly not begun it.
func (s *server) roundTripCall(x *exchange, r *http.Request) (*http.Response, error) {
	for sends := 1; ; sends++ {
		var h2 *callConnection
		var h1 *connection
		err := s.findTask(r.Context(), x, func(b *backend) (err error) {
			h2, err = b.connectForCall(r.Context(), s.client.Load(), sends == 1)
			if err == errOnlyHTTP1 && sends == 1 {
				h1, err = b.connect(r.Context(), s.client.Load(), (*connection).staysOpen)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		if h1 != nil { // some servers, such as Connect's, take gRPC in HTTP/1.1
			x.body = newRequestBody(x.ResponseWriter, x.request.Body, s.bodyTimeout)
			response, err := h1.roundTrip(x, r, false)
			if err == nil {
				x.announced = response.ContentLength
			}
			return response, err
		}
		if x.messages == nil {
			x.messages = readMessages(x.request.Body)
			x.messages.budget = &s.replayBudget
		}
		response, untouched, err := h2.roundTrip(x, r, max(s.bodyTimeout, x.route.timeout))
		if !untouched || sends == maxSends || r.Context().Err() != nil || !x.messages.canReplay() {
			return response, err
		}
		x.route.retries.Add(1)
	}
}

// roundTrip takes over the connection. With an error, untouched tells that the task has not begun the call
// (RFC 9113, 8.7).
func (c *callConnection) roundTrip(
	x *exchange, r *http.Request, unreadFor time.Duration,
) (_ *http.Response, untouched bool, _ error) {
	// The context of r would have ReverseProxy pass on interim responses.
	ctx, cancel := context.WithCancel(x.request.Context())
	// After the header of the response, net/http does not watch ctx while it waits for the task's window.
	unwatch := context.AfterFunc(ctx, func() { c.Close() })
	var sent, decided atomic.Bool
	timeout := x.route.timeout
	timer := time.AfterFunc(timeout, func() {
		if !decided.Swap(true) {
			cancel()
		}
	})
	timer.Stop() // until the end of the request
	unread := time.AfterFunc(unreadFor, func() {
		decided.Store(true)
		cancel()
	})
	release := func(reusable bool) {
		timer.Stop()
		unread.Stop()
		c.release(unwatch() && reusable)
		cancel()
	}
	out := r.Clone(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		WroteHeaders: func() { sent.Store(true) },
		WroteRequest: func(httptrace.WroteRequestInfo) {
			if unread.Stop(); !decided.Load() {
				timer.Reset(timeout)
			}
		},
	}))
	out.URL.Scheme, out.URL.Host, out.Trailer = "http", c.backend.address, nil
	out.Body = timedBody{x.messages.fromStart(), unread, unreadFor}
	response, err := c.RoundTrip(out)
	if decided.Swap(true) {
		err = os.ErrDeadlineExceeded
	} else if err != nil {
		reset, _ := errors.AsType[http2.StreamError](err)
		untouched = !sent.Load() || reset.Code == http2.ErrCodeRefusedStream || err.Error() == goAwayText
	}
	if err != nil {
		release(false)
		return nil, untouched, err
	}
	x.messages.forget()
	x.announced = response.ContentLength
	response.Body = &callResponse{ReadCloser: response.Body, x: x, response: response, release: release}
	return response, false, nil
}

// A timedBody runs a timer between reads, while the task has not taken what was read.
type timedBody struct {
	io.ReadCloser
	timer *time.Timer
	limit time.Duration
}

func (b timedBody) Read(p []byte) (int, error) {
	b.timer.Stop()
	defer b.timer.Reset(b.limit)
	return b.ReadCloser.Read(p)
}

// A callResponse ends with a status also if the task fails. A reset would be INTERNAL, on which no client reconnects.
type callResponse struct {
	io.ReadCloser
	x        *exchange
	response *http.Response
	release  func(reusable bool)
	complete bool
}

func (b *callResponse) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if b.complete = err == io.EOF; err == nil || b.complete {
		return n, err
	}
	if b.x.err = err; b.response.StatusCode != http.StatusOK || b.x.request.Context().Err() != nil {
		return n, err
	}
	if b.response.Trailer == nil {
		b.response.Trailer = http.Header{}
	}
	setStatus(b.response.Trailer, b.x.codeFor(http.StatusBadGateway), "the service has not finished its answer")
	return n, io.EOF
}

func (b *callResponse) Close() error {
	defer b.release(b.complete)
	return b.ReadCloser.Close()
}

// endCall is the last step of a call.
func (x *exchange) endCall() {
	if x.messages != nil {
		x.messages.end()
	} else if x.body != nil {
		x.endBody()
	}
}

// refuse gives an answer of the ingress itself. The text must be printable ASCII without a percent sign.
func (x *exchange) refuse(status int, text string) {
	if !x.isCall {
		http.Error(x, text, status)
		return
	}
	x.status = status
	x.Header().Set("Content-Type", "application/grpc")
	setStatus(x.Header(), x.codeFor(status), text)
	x.ResponseWriter.WriteHeader(http.StatusOK)
}

func setStatus(h http.Header, code int, text string) {
	h.Set("Grpc-Status", strconv.Itoa(code))
	h.Set("Grpc-Message", text)
}

// codeFor translates a status of the ingress, or the task's reset as a client would that was connected to the task.
func (x *exchange) codeFor(status int) int {
	if reset, ok := errors.AsType[http2.StreamError](x.err); ok {
		switch {
		case reset.Code == http2.ErrCodeCancel && x.request.Header.Get("Grpc-Timeout") != "":
			return codeDeadlineExceeded // that is how a server ends a call whose time is up
		case reset.Code == http2.ErrCodeCancel:
			return codeCanceled
		case reset.Code == http2.ErrCodeEnhanceYourCalm:
			return codeResourceExhausted
		case reset.Code != http2.ErrCodeRefusedStream:
			return codeInternal
		}
	}
	switch status {
	case http.StatusPermanentRedirect:
		return codeFailedPrecondition
	case http.StatusBadRequest:
		return codeInternal
	case http.StatusNotFound:
		return codeUnimplemented
	case http.StatusGatewayTimeout:
		return codeDeadlineExceeded
	}
	return codeUnavailable
}

// outcome gives the code with which a call has ended, and the HTTP status as which it counts.
func (x *exchange) outcome() (code, status int) {
	text := x.Header().Get(http.TrailerPrefix + "Grpc-Status")
	if text == "" {
		text = x.Header().Get("Grpc-Status")
	}
	code, err := strconv.Atoi(text)
	if err != nil && x.request.Context().Err() != nil {
		code = codeCanceled
	} else if err != nil || code < 0 || code >= len(equivalents) {
		code = codeUnknown
	}
	if x.status != http.StatusOK {
		return code, x.status
	}
	return code, equivalents[code]
}
