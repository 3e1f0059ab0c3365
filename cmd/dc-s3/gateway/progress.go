package gateway

import (
	"bytes"
	"context"
	"encoding/xml"
	"io"
	"net"
	"net/http/httputil"
	"sync"
	"time"

	"github.com/valyala/fasthttp"

	"missingos/srv/dc/retry"
)

// A progress keeps a client from timing out during a long request. As S3 does, it begins a reply of 200 and sends white
// space until the result is known. Clients look for an error in the body of a copy and of a completion.
//
// fasthttp sends nothing before a handler has returned, so this writes to the connection, and then closes it.
type progress struct {
	stop    func()
	sending sync.WaitGroup
	body    io.WriteCloser // nil unless the reply has begun; valid once sending has ended
}

type progressKey struct{}

// reportProgress may be called once, when the body of the request has been read. The client has waited since then.
func (r *request) reportProgress(since time.Time) *progress {
	ctx, stop := context.WithCancel(context.Background())
	p, conn := &progress{stop: stop}, r.http.Conn()
	r.http.SetUserValue(progressKey{}, p)
	if !r.http.Request.Header.IsHTTP11() { // without chunks, a crash would look like the end of a successful reply
		return p
	}
	var header fasthttp.ResponseHeader
	r.http.Response.Header.CopyTo(&header)
	header.SetContentType("application/xml")
	header.SetContentLength(-1) // in chunks
	header.SetConnectionClose()
	p.sending.Go(func() {
		if !retry.Sleep(ctx, r.store.progressEvery-time.Since(since)) {
			return
		}
		_, _ = conn.Write(header.Header()) // the work goes on without the client, whose retry then finds it done
		p.body = httputil.NewChunkedWriter(conn)
		_, _ = io.WriteString(p.body, xml.Header)
		for retry.Sleep(ctx, r.store.progressEvery/4) { // Amazon's SDK for C++ wants more than a byte a second
			_, _ = io.WriteString(p.body, " ")
		}
	})
	return p
}

// end stops the white space, and tells whether the reply has begun.
func (p *progress) end() bool {
	p.stop()
	p.sending.Wait()
	return p.body != nil
}

// endProgress sends the rest of the reply if its beginning has been sent.
func endProgress(c *fasthttp.RequestCtx) {
	p, ok := c.UserValue(progressKey{}).(*progress)
	if !ok || !p.end() {
		return
	}
	// A reply without a result, as after a panic, stays unfinished.
	if rest := bytes.TrimPrefix(c.Response.Body(), []byte(xml.Header)); len(rest) > 0 {
		if _, err := p.body.Write(rest); err == nil && p.body.Close() == nil {
			_, _ = io.WriteString(c.Conn(), "\r\n") // no trailers
		}
	}
	c.HijackSetNoResponse(true)
	c.Hijack(func(net.Conn) {})
}
