package gateway

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"reflect"
	"sync"
	"time"

	"github.com/gofiber/fiber/v3"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/s3api"
	"github.com/versity/versitygw/s3api/middlewares"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"

	"missingos/srv/s3state"
)

const (
	region          = "us-east-1"     // of a request that names none
	shutdownTimeout = 8 * time.Second // less than the job's grace period
	drainTimeout    = 5 * time.Second
)

// Config is what a server needs. Mount and Log are required.
type Config struct {
	Mount string
	NoTLS bool
	Hosts []string // its own names and addresses; BUCKET.NAME is always that bucket
	Log   *slog.Logger
	// ShutOut, if set, is called when the process may no longer open its own files, as on a new mount.
	ShutOut func()
	// OtherNames are in the certificate too. A name below one of them may be a bucket's, or a proxy's.
	OtherNames []string
	// Floating, if set, gives the present floating addresses, which are in the certificate too.
	Floating func() []string
	// MD5UpToBytes is the size up to which a file that was written through the mount is hashed. Default: 32 MiB.
	MD5UpToBytes int64
}

// A Server is the endpoint on one node. It keeps no state of its own.
type Server struct {
	store *store
	app   *fiber.App
	tls   *tls.Config // nil for plain HTTP

	names, otherNames hostNames

	limiter fiber.Handler           // of the requests of all regions
	usual   fasthttp.RequestHandler // for the default region
	mu      sync.Mutex
	regions map[string]fasthttp.RequestHandler
}

// New makes a server. `dcctl s3 start` must have created the state.
func New(cfg Config) (*Server, error) {
	return newServer(cfg, newStore(s3state.State{Mount: cfg.Mount}, cfg.Log))
}

func newServer(cfg Config, s *store) (*Server, error) {
	if cfg.ShutOut != nil {
		s.accounts.shutOut = cfg.ShutOut
	}
	s.hashedBytes = cmp.Or(cfg.MD5UpToBytes, s.hashedBytes)
	server := &Server{
		names: newHostNames(cfg.Hosts), otherNames: newHostNames(cfg.OtherNames),
		store: s, limiter: middlewares.RateLimiter(maxRequests, nil, nil),
		regions: map[string]fasthttp.RequestHandler{},
	}
	var err error
	if server.app, err = server.newApp(region); err != nil {
		return nil, err
	}
	server.usual, server.app.Server().Handler = server.app.Handler(), server.dispatch
	server.app.Server().DisablePreParseMultipartForm = true // it would store forms before they are authenticated
	server.app.Server().WriteBufferSize = 16 << 10          // a TLS record
	if !cfg.NoTLS {
		server.tls, err = newTLSConfig(s.state, cfg)
	}
	return server, err
}

// newApp sets up versitygw for a region.
func (s *Server) newApp(region string) (*fiber.App, error) {
	unusedRoot := middlewares.RootUserConfig{Access: rand.Text(), Secret: rand.Text()}
	api, err := s3api.New(s.store, unusedRoot, region, s.store.accounts, nil, nil, nil, nil,
		s3api.WithQuiet(), s3api.WithKeepAlive(), s3api.WithConcurrencyLimiter(maxConnections, maxRequests),
		s3api.WithMiddleware("/", s.limiter), s3api.WithMiddleware("/", s.aroundRequest))
	if err != nil {
		return nil, err
	}
	// versitygw exports no way to pass a listener, a TLS configuration or timeouts to its HTTP server.
	app := reflect.ValueOf(api).Elem().FieldByName("app")
	if !app.IsValid() || app.Type() != reflect.TypeFor[*fiber.App]() {
		return nil, errors.New("this version of versitygw has no field app in its server")
	}
	return (*fiber.App)(app.UnsafePointer()), nil
}

// CheckAccess calls Config.ShutOut if the next request would.
func (s *Server) CheckAccess() { s.store.accounts.checkAccess() }

// SweepUploads removes abandoned multipart uploads, at once and then about every hour, until ctx ends.
func (s *Server) SweepUploads(ctx context.Context) { s.store.sweepUploads(ctx) }

// Serve serves until ctx ends, and then lets the running requests finish.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	defer s.store.creates.closeIdle()
	defer s.store.publicReads.report(s.store.log)
	l = listener{l, s.tls}
	ended := make(chan error, 1)
	go func() { ended <- s.app.Listener(l, fiber.ListenConfig{DisableStartupMessage: true}) }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	_ = s.app.ShutdownWithTimeout(shutdownTimeout) // a request that is cut off has not been acknowledged
	l.Close()
	return <-ended
}

// aroundRequest refuses what versitygw would wrongly accept, and leaves the connection ready for the next request.
func (s *Server) aroundRequest(c fiber.Ctx) error {
	if stream := c.Request().BodyStream(); stream != nil {
		body := &requestBody{stream: stream}
		utils.ContextKeyBodyReader.Set(c, body)
		defer body.drain(c.RequestCtx())
	}
	bucket, refusal := s.hostBucket(c.Request())
	if bucket != "" {
		moveToPath(c, bucket)
	}
	if refusal == nil {
		refusal = admit(c.RequestCtx())
	}
	if refusal != nil {
		c.Response().Header.SetContentType(fiber.MIMEApplicationXML)
		return c.Status(refusal.StatusCode()).Send(refusal.XMLBody(utils.EnsureRequestIDs(c)))
	}
	defer endProgress(c.RequestCtx())
	err := c.Next()
	addPartsCount(c.RequestCtx())
	s.store.serveAccessBlock(c)
	if utils.ContextKeyPublicBucket.IsSet(c) {
		confinePage(c.Response(), bucket != "")
		if operationOf(c.RequestCtx()).name == "HeadBucket" { // SDKs look for the region so, also in a refusal
			c.Set("X-Amz-Bucket-Region", region)
		}
	}
	if bucket != "" && c.RequestCtx().IsPost() {
		correctLocation(c, bucket)
	}
	if c.Response().StatusCode() == http.StatusServiceUnavailable {
		c.Response().SetConnectionClose() // the retry may then reach another node
	}
	return err
}

type operationKey struct{}

func operationOf(c *fasthttp.RequestCtx) *operation { return c.UserValue(operationKey{}).(*operation) }

func admit(c *fasthttp.RequestCtx) s3err.S3Error {
	op, refusal := identify(&c.Request)
	if refusal != nil {
		return refusal
	}
	switch length := c.Request.Header.ContentLength(); {
	case op.streams():
	case length == -1:
		return s3err.GetAPIError(s3err.ErrMissingContentLength)
	case length > maxDocumentBytes:
		return s3err.GetMaxMessageLengthExceeded(maxDocumentBytes)
	}
	c.SetUserValue(operationKey{}, op)
	adoptContentParameters(&c.Request)
	return nil
}

// A requestBody remembers its end. fasthttp's stream would wait for a further chunk.
type requestBody struct {
	stream io.Reader
	err    error
}

func (b *requestBody) Read(p []byte) (n int, _ error) {
	if b.err == nil {
		n, b.err = b.stream.Read(p)
	}
	return n, b.err
}

// drain reads the rest of the body. Most clients see a refusal only when they have sent all of it.
func (b *requestBody) drain(c *fasthttp.RequestCtx) {
	if c.Request.BodyStream() == nil { // it has been read into memory
		return
	}
	for began := time.Now(); b.err == nil && time.Since(began) < drainTimeout; {
		_, _ = io.CopyN(io.Discard, b, 8<<10)
	}
	if b.err != io.EOF {
		c.SetConnectionClose()
	}
}
