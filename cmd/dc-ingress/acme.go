package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"net/http"
	"slices"
	"time"

	"golang.org/x/crypto/acme"

	"missingos/srv/dc/retry"
)

// Within an order, a request is repeated up to maxRepeats times, after at most maxRequestPause.
const maxRepeats, maxRequestPause = 5, 10 * time.Second

// requestBackoff ends an order that would have to wait for long, since that holds one of the node's slots.
func requestBackoff(repeat int, _ *http.Request, response *http.Response) time.Duration {
	wanted, limited := retryAfter(response.Header), response.StatusCode == http.StatusTooManyRequests
	if repeat > maxRepeats || wanted > maxRequestPause || limited && wanted <= 0 {
		return 0
	}
	return max(wanted, time.Duration(repeat)*time.Second)
}

func retryAfter(h http.Header) time.Duration { return retry.After(h.Get("Retry-After")) }

// acmeTransport trusts the host's authorities, or only those in ca.
func acmeTransport(ca string) (*http.Transport, error) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	if ca == "" {
		return transport, nil
	}
	roots := x509.NewCertPool()
	if text, err := base64.StdEncoding.DecodeString(ca); err != nil || !roots.AppendCertsFromPEM(text) {
		return nil, errors.New("--acme-ca has no certificate")
	}
	transport.TLSClientConfig = &tls.Config{RootCAs: roots}
	return transport, nil
}

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// order gets a certificate for a host and a key (RFC 8555), and returns its chain in DER. It need not tell the servers
// of the challenge, since they can answer any with the account's thumbprint.
func order(ctx context.Context, client *acme.Client, host string, key *ecdsa.PrivateKey) ([][]byte, error) {
	placed, err := client.AuthorizeOrder(ctx, acme.DomainIDs(host))
	if err != nil {
		return nil, err
	}
	for _, url := range placed.AuthzURLs {
		if err := authorize(ctx, client, url); err != nil {
			return nil, err
		}
	}
	if _, err := client.WaitOrder(ctx, placed.URI); err != nil {
		return nil, err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{host}}, key)
	if err != nil {
		return nil, err
	}
	chain, _, err := client.CreateOrderCert(ctx, placed.FinalizeURL, request, true)
	if err == nil {
		return chain, nil
	}
	// The library cannot wait for a server that leaves the order's URL out of that answer, as it may.
	if done, _ := client.WaitOrder(ctx, placed.URI); done != nil && done.CertURL != "" {
		return client.FetchCert(ctx, done.CertURL, true)
	}
	return nil, err
}

func authorize(ctx context.Context, client *acme.Client, url string) error {
	a, err := client.GetAuthorization(ctx, url)
	if err != nil || a.Status == acme.StatusValid {
		return err
	}
	at := slices.IndexFunc(a.Challenges, func(c *acme.Challenge) bool { return c.Type == "http-01" })
	if at < 0 {
		return errors.New("the server does not offer the challenge http-01")
	}
	if _, err := client.Accept(ctx, a.Challenges[at]); err != nil {
		return err
	}
	_, err = client.WaitAuthorization(ctx, url)
	return err
}
