package gateway

import (
	"bytes"
	"io"
	"mime"
	"mime/multipart"
	"strings"

	"github.com/valyala/fasthttp"
)

// A cluster has no regions, so every bucket is in the one that a request is signed for. versitygw takes one region when
// it is set up, so the server has an instance of it for each.

const (
	maxRegions     = 16 // instances that are kept
	maxRegionBytes = 64
	maxFieldsBytes = 64 << 10 // of a form, in which its credential is looked for
	credentialName = "X-Amz-Credential"
)

// regionOf reads KEY/DATE/REGION/s3/aws4_request. What is malformed gets the default, whose instance then refuses it.
func regionOf(credential string) string {
	if scope := strings.SplitN(credential, "/", 4); len(scope) == 4 && len(scope[2]) <= maxRegionBytes {
		return scope[2]
	}
	return region
}

func (s *Server) dispatch(c *fasthttp.RequestCtx) {
	_, credential, signed := strings.Cut(string(c.Request.Header.Peek("Authorization")), "Credential=")
	if !signed {
		credential = string(c.QueryArgs().Peek(credentialName))
	}
	if credential == "" && c.IsPost() && c.Request.Header.ContentLength() > 0 && c.Request.IsBodyStream() {
		s.dispatchForm(c)
	} else {
		s.handlerFor(regionOf(credential))(c)
	}
}

// dispatchForm serves a copy of the request, because fasthttp cannot put back what has been read of a body.
func (s *Server) dispatchForm(c *fasthttp.RequestCtx) {
	var read bytes.Buffer
	body := &requestBody{stream: c.Request.BodyStream()}
	credential := formCredential(io.TeeReader(body, &read), string(c.Request.Header.ContentType()))
	var again fasthttp.RequestCtx
	again.Init2(c.Conn(), c.Logger(), false)
	c.Request.Header.CopyTo(&again.Request.Header)
	again.Request.SetBodyStream(io.MultiReader(&read, body), c.Request.Header.ContentLength())
	s.handlerFor(regionOf(credential))(&again)
	again.Response.CopyTo(&c.Response)
}

func formCredential(body io.Reader, contentType string) string {
	_, parameters, _ := mime.ParseMediaType(contentType)
	form := multipart.NewReader(io.LimitReader(body, maxFieldsBytes), parameters["boundary"])
	for field, err := form.NextPart(); err == nil; field, err = form.NextPart() {
		if strings.EqualFold(field.FormName(), credentialName) {
			value, _ := io.ReadAll(field)
			return string(value)
		}
	}
	return ""
}

func (s *Server) handlerFor(name string) fasthttp.RequestHandler {
	if name == region {
		return s.usual
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.regions[name] == nil {
		app, err := s.newApp(name)
		if err != nil { // the same call has succeeded at the start
			return s.usual
		}
		if len(s.regions) == maxRegions {
			clear(s.regions)
		}
		s.regions[name] = app.Handler()
	}
	return s.regions[name]
}
