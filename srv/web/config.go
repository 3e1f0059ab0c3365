package web

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"

	"missingos/srv/dc"
)

// The limits of a listener.
const (
	// MinTokenLength is the length of the shortest token, in characters. Guesses are not rate-limited.
	MinTokenLength = 16
	// MaxConnections is how many connections are open at a time. A further one replaces the least recently used.
	MaxConnections = 512
	// MaxRequests is how many requests run at a time with the token, how many with sessions, and how many others.
	MaxRequests = 32
	// MaxBodyBytes is the size of the largest request body.
	MaxBodyBytes = 8 * dc.MiB
	// MaxHeaderBytes bounds a request's URL and headers together.
	MaxHeaderBytes = 64 * dc.KiB
	// RequestTimeout bounds reading a request, and working on it.
	RequestTimeout = 60 * time.Second
)

// Config is the settings of the listener. The zero value means that there is none.
type Config struct {
	// Address is the host:port to listen on. Port 0 takes a free port.
	Address string
	// Token lets a caller read as root. Without one, Address must be a loopback address, unless LoginRequired is set.
	Token string
	// LoginRequired refuses callers who have neither the token nor a session.
	LoginRequired bool
	// CertFile and KeyFile, in PEM, make the listener speak TLS. They are read again when they change.
	CertFile, KeyFile string
	// Listener, if set, is used in place of Address.
	Listener net.Listener
}

// Enabled reports whether there is to be a listener.
func (c Config) Enabled() bool { return c.Address != "" || c.Listener != nil }

// Validate reports everything that is wrong with c. Its errors never contain the token.
func (c Config) Validate() error {
	var errs []error
	invalid := func(what, format string, args ...any) {
		errs = append(errs, dc.Errorf(dc.Invalid, "configure", what, format, args...))
	}
	if c.Token != "" && len(c.Token) < MinTokenLength {
		invalid("the web token", "it has fewer than %d characters; make one with: head -c 24 /dev/urandom | base64",
			MinTokenLength)
	}
	if strings.ContainsFunc(c.Token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		invalid("the web token", "it must be one word of printable ASCII characters")
	}
	if c.Address != "" {
		host, _, err := net.SplitHostPort(c.Address)
		switch {
		case err != nil:
			invalid("--web", "expected host:port: %w", err)
		case c.needsLoopback() && !isLoopback(host):
			errs = append(errs, errNeedsToken(c.Address))
		}
	}
	if (c.CertFile == "") != (c.KeyFile == "") {
		invalid("--web-cert and --web-key", "give both or neither")
	} else if c.CertFile != "" {
		_, err := newCertificate(c, nil)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (c Config) needsLoopback() bool { return c.Token == "" && !c.LoginRequired }

func errNeedsToken(address string) error {
	return dc.Errorf(dc.Invalid, "configure", "--web "+address, "an address that is not loopback needs a token; "+
		"set --web-token-file or DCD_WEB_TOKEN, use --web-login required, or listen on 127.0.0.1")
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback() || strings.EqualFold(host, "localhost")
}
