package store

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// stallTimeout ends a request that moves no bytes. A limit on the whole request would fail on slow links.
const stallTimeout = 30 * time.Second

// configure makes a client with fixed keys. The library's own credential providers are not used, because they may
// run programs and contact a metadata service.
func (b *bucket) configure(getenv func(string) string) error {
	s, err := readSettings(getenv)
	if err != nil {
		return err
	}
	endpoint, err := url.Parse(s.endpoint)
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.Host == "" ||
		endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "" {
		return errors.New("AWS_ENDPOINT_URL or endpoint_url must be https://HOST[:PORT] or http://HOST[:PORT]")
	}
	secure := endpoint.Scheme == "https"
	transport, err := newTransport(secure, s.caBundle)
	if err != nil {
		return err
	}
	b.replies.next = transport
	b.useRegion = func(region string) error {
		client, err := minio.New(endpoint.Host, &minio.Options{
			Creds: credentials.NewStaticV4(s.keyID, s.secret, s.token), Secure: secure, Transport: &b.replies,
			Region: region, // if empty, the client asks the server
		})
		if err == nil {
			b.client.Store(client)
		}
		return err
	}
	return b.useRegion(s.region)
}

func newTransport(secure bool, caBundle string) (*http.Transport, error) {
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	dial := transport.DialContext
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return stallConn{conn}, nil
	}
	if secure && caBundle != "" {
		pem, err := os.ReadFile(caBundle)
		if err != nil {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %w", err)
		}
		transport.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %s holds no certificate in PEM format", caBundle)
		}
	}
	return transport, nil
}

// A stallConn fails when it has neither been read nor written for stallTimeout.
type stallConn struct{ net.Conn }

func (c stallConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout)) // Read reports a closed connection
	return c.Conn.Read(p)
}

func (c stallConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout))
	return c.Conn.Write(p)
}
