package web

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
)

const (
	// rereadAfter is how old the last look at the files must be for a handshake to take another.
	rereadAfter = time.Second
	// maxPEMBytes keeps a mistaken path, such as that of a device, from being read without end.
	maxPEMBytes = dc.MiB
)

// A certificate is the listener's, as its files last had a valid one. Handshakes read them, so nothing runs while
// nobody connects.
type certificate struct {
	cfg     Config
	log     *slog.Logger
	current atomic.Pointer[tls.Certificate]

	mu      sync.Mutex // held while the files are read; other handshakes do not wait for it
	read    time.Time
	problem string // that was logged last
}

func newCertificate(cfg Config, log *slog.Logger) (*certificate, error) {
	c := &certificate{cfg: cfg, log: log}
	pair, err := c.load()
	c.current.Store(pair)
	return c, err
}

func (c *certificate) load() (*tls.Certificate, error) {
	chain, chainErr := readPEM(c.cfg.CertFile)
	key, keyErr := readPEM(c.cfg.KeyFile)
	pair, err := tls.X509KeyPair(chain, key)
	if err = cmp.Or(chainErr, keyErr, err); err != nil {
		return nil, dc.Errorf(dc.Invalid, "read", "--web-cert and --web-key", "%w", err)
	}
	return &pair, nil
}

// readPEM avoids os.Open, whose poll of a file below /dc could stop the runtime that has to answer it.
func readPEM(path string) ([]byte, error) {
	fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	file := os.NewFile(uintptr(fd), path)
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, maxPEMBytes))
}

// get keeps the previous certificate while the files are wrong, as they are between the writes of a renewal.
func (c *certificate) get() *tls.Certificate {
	if !c.mu.TryLock() {
		return c.current.Load()
	}
	defer c.mu.Unlock()
	if time.Since(c.read) < rereadAfter {
		return c.current.Load()
	}
	c.read = time.Now()
	pair, err := c.load()
	unattended.Listeners.Report(context.Background(), c.log, "load the certificate of the web listener", err)
	if err != nil {
		if c.problem != err.Error() {
			c.problem = err.Error()
			c.log.Warn("the web listener keeps its previous certificate", "err", err)
		}
		return c.current.Load()
	}
	if c.problem = ""; !bytes.Equal(c.current.Swap(pair).Certificate[0], pair.Certificate[0]) {
		c.log.Info("the web listener has a new certificate", "expires", pair.Leaf.NotAfter)
	}
	return pair
}

// tlsConfig offers only HTTP/1.1, because the limit on connections counts on one request at a time on each.
func (c *certificate) tlsConfig() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.get(), nil },
	}
}

// hostFor gives host if the certificate is valid for it, and otherwise a name for which it is.
func (c *certificate) hostFor(host string) string {
	leaf := c.get().Leaf
	if leaf.VerifyHostname(host) == nil {
		return host
	}
	for _, name := range leaf.DNSNames {
		if !strings.HasPrefix(name, "*") {
			return name
		}
	}
	return host
}

// quietHandshakes logs failed handshakes only for debugging: every port scan and TCP health check causes one.
type quietHandshakes struct{ slog.Handler }

func (h quietHandshakes) Handle(ctx context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "http: TLS handshake error") {
		if r.Level = slog.LevelDebug; !h.Enabled(ctx, r.Level) {
			return nil
		}
	}
	return h.Handler.Handle(ctx, r)
}
