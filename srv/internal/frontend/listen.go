package frontend

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"missingos/srv/dc/account"
	"missingos/srv/internal/servercert"
	"missingos/srv/pki"
	"missingos/srv/tree"
)

// portsDir, in the node's directory, has a file for each protocol with the port that the node has picked.
const portsDir = "ports"

// listen opens the node's listener. key is that of the authority.
func (f *Frontend) listen(settings account.Protocol, key []byte) (l net.Listener, err error) {
	var config *tls.Config
	if settings.TLS {
		if config, err = f.tlsConfig(settings, key); err != nil {
			return nil, fmt.Errorf("make a certificate: %w", err)
		}
	}
	if settings.Port == 0 || f.sharesHost() {
		l, err = f.listenOnFreePort()
	} else if l, err = f.listenOn(settings.Port); errors.Is(err, syscall.EADDRINUSE) {
		err = fmt.Errorf("port %d is in use", settings.Port)
	}
	if err == nil && f.Floating != nil {
		l = f.Floating.Extend(l)
	}
	if err != nil || config == nil {
		return l, err
	}
	return tls.NewListener(l, config), nil
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

// sharesHost tells whether an older full member has this node's address, as in a local cluster. That one gets the port.
func (f *Frontend) sharesHost() bool {
	self, _ := f.env.Directory.Member(f.env.Node)
	return slices.ContainsFunc(fullMembers(f.env), func(m tree.Member) bool {
		return m.ID < self.ID && hostOf(m.Address) == hostOf(self.Address)
	})
}

func (f *Frontend) listenOn(port int) (net.Listener, error) {
	return net.Listen("tcp", net.JoinHostPort(hostOf(f.env.Address), strconv.Itoa(port)))
}

// listenOnFreePort prefers the port of the last time, which clients may know.
func (f *Frontend) listenOnFreePort() (net.Listener, error) {
	path := filepath.Join(f.env.Dir, portsDir, f.name)
	text, _ := os.ReadFile(path)
	if port, _ := strconv.Atoi(strings.TrimSpace(string(text))); port > 0 {
		if l, err := f.listenOn(port); err == nil {
			return l, nil
		}
	}
	l, err := f.listenOn(0)
	if err != nil {
		return nil, err
	}
	if err = os.MkdirAll(filepath.Dir(path), 0o700); err == nil {
		err = pki.WriteFile(path, fmt.Appendln(nil, l.Addr().(*net.TCPAddr).Port))
	}
	if err != nil {
		f.env.Log.Warn("cannot save the port; it will change at a restart", "protocol", f.name, "err", err)
	}
	return l, nil
}

func (f *Frontend) tlsConfig(settings account.Protocol, key []byte) (_ *tls.Config, err error) {
	c := &certificate{protocol: f.name}
	if c.authority.Leaf, err = x509.ParseCertificate(settings.Authority); err != nil {
		return nil, err
	}
	if c.authority.PrivateKey, err = x509.ParsePKCS8PrivateKey(key); err != nil {
		return nil, err
	}
	c.hosts = func() []string {
		self, _ := f.env.Directory.Member(f.env.Node)
		machine, _ := os.Hostname()
		own := []string{hostOf(f.env.Address), hostOf(self.Address), machine, f.env.Name + ".node.dc"}
		all := append(own, settings.Names...)
		if f.Floating != nil {
			for _, address := range f.Floating.Addresses() {
				all = append(all, address.Addr().String())
			}
		}
		all = slices.DeleteFunc(all, func(h string) bool { return account.CheckHost(h) != nil })
		return slices.Compact(slices.Sorted(slices.Values(all)))
	}
	_, err = c.get(nil)
	config := &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: c.get, NextProtos: f.NextProtos}
	if account.UsesCertificates(f.name) {
		config.ClientAuth = tls.RequestClientCert // Frontend.Certificate judges it
	}
	return config, err
}

// A certificate is the node's. Its key is only in memory.
type certificate struct {
	protocol  string
	authority tls.Certificate
	hosts     func() []string

	mu      sync.Mutex
	current *tls.Certificate
	issued  time.Time
	names   []string
}

// get issues a new certificate after a third of the lifetime, when the clock was set back, or when a name has changed.
func (c *certificate) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now, names := time.Now().Round(0), c.hosts() // validity goes by the wall clock
	if age := now.Sub(c.issued); age < 0 || age > servercert.Lifetime/3 || !slices.Equal(names, c.names) {
		fresh, err := servercert.Issue(c.protocol, names, &c.authority)
		if err != nil {
			return nil, err
		}
		c.current, c.issued, c.names = fresh, now, names
	}
	return c.current, nil
}
