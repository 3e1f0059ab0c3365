package store

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"
)

// stallTimeout ends a request that moves no bytes. A limit on the whole request would fail on slow links.
const stallTimeout = 30 * time.Second

// newClient configures a client from the variables that Amazon's own tools read.
func newClient(getenv func(string) string) (*minio.Client, error) {
	endpoint, err := url.Parse(cmp.Or(
		getenv("AWS_ENDPOINT_URL_S3"), getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com"))
	if err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.Host == "" ||
		endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "" {
		return nil, errors.New("AWS_ENDPOINT_URL must have the form https://HOST[:PORT] or http://HOST[:PORT]")
	}
	secure := endpoint.Scheme == "https"
	creds, err := findCredentials(getenv)
	if err != nil {
		return nil, err
	}
	transport, err := newTransport(secure, getenv("AWS_CA_BUNDLE"))
	if err != nil {
		return nil, err
	}
	return minio.New(endpoint.Host, &minio.Options{
		Creds: creds, Secure: secure, Transport: transport,
		Region: cmp.Or(getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION")), // if empty, the client asks the server
	})
}

// findCredentials takes fixed keys from the environment or the shared credentials file. The library's own providers are
// not used, because they may run programs and contact other services.
func findCredentials(getenv func(string) string) (*credentials.Credentials, error) {
	id, secret := getenv("AWS_ACCESS_KEY_ID"), getenv("AWS_SECRET_ACCESS_KEY")
	if id != "" && secret != "" {
		return credentials.NewStaticV4(id, secret, getenv("AWS_SESSION_TOKEN")), nil
	} else if id != "" || secret != "" {
		return nil, errors.New("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set")
	}
	path, profile := getenv("AWS_SHARED_CREDENTIALS_FILE"), cmp.Or(getenv("AWS_PROFILE"), "default")
	if path == "" {
		home := getenv("HOME")
		if u, err := user.Current(); home == "" && err == nil {
			home = u.HomeDir
		}
		path = filepath.Join("/", home, ".aws", "credentials")
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put them in a "+
			"credentials file (%w)", err)
	}
	f, err := ini.LoadSources(ini.LoadOptions{SpaceBeforeInlineComment: true, InsensitiveKeys: true}, text)
	if err != nil { // its text may quote a secret
		return nil, fmt.Errorf("%s is not a credentials file: it needs lines of [PROFILE] and NAME = VALUE", path)
	}
	value := func(key string) string { return f.Section(profile).Key(key).String() }
	if id, secret = value("aws_access_key_id"), value("aws_secret_access_key"); id == "" || secret == "" {
		return nil, fmt.Errorf("no credentials: %s needs aws_access_key_id and aws_secret_access_key under [%s]",
			path, profile)
	}
	return credentials.NewStaticV4(id, secret, value("aws_session_token")), nil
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
