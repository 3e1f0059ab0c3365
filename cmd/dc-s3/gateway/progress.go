package gateway

import (
	"bytes"
	"encoding/xml"
	"net"
	"sync"
	"time"

	"github.com/valyala/fasthttp"
)

// A progress keeps a client from timing out during a long request. As S3 does, it begins a reply of 200 and sends white
// space until the result is known. Clients look for an error in the body of a copy and of a completion.
//
// fasthttp sends nothing before a handler has returned, so this writes to the connection, and then closes it.
type progress struct {
	stop    chan struct{}
	sending sync.WaitGroup
	began   bool // valid once sending has ended
}

type progressKey struct{}

// reportProgress may be called once, when the body of the request has been read.
func (r *request) reportProgress() {
	var header fasthttp.ResponseHeader
	r.http.Response.Header.CopyTo(&header)
	header.SetContentType("application/xml")
	header.SetContentLength(-2) // the body ends with the connection
	header.Del("Transfer-Encoding")
	header.SetConnectionClose()
	p, conn := &progress{stop: make(chan struct{})}, r.http.Conn()
	r.http.SetUserValue(progressKey{}, p)
	p.sending.Go(func() {
		for next := append(header.Header(), xml.Header...); ; next = []byte(" ") {
			select {
			case <-p.stop:
				return
			case <-time.After(r.store.progressEvery):
			}
			p.began = true
			_, _ = conn.Write(next) // the work goes on without the client, whose retry then finds it done
		}
	})
}

// endProgress sends the rest of the reply if its beginning has been sent.
func endProgress(c *fasthttp.RequestCtx) {
	p, ok := c.UserValue(progressKey{}).(*progress)
	if !ok {
		return
	}
	close(p.stop)
	if p.sending.Wait(); p.began {
		_, _ = c.Conn().Write(bytes.TrimPrefix(c.Response.Body(), []byte(xml.Header)))
		c.HijackSetNoResponse(true)
		c.Hijack(func(net.Conn) {})
	}
}
