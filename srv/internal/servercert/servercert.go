// Package servercert makes the certificates of endpoints that outside clients connect to. Each kind of endpoint has an
// authority of its own, which clients can trust for years: that of the cluster is rotated.
package servercert

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"time"
)

const (
	day               = 24 * time.Hour
	authorityLifetime = 20 * 365 * day
	// Lifetime is how long the certificate of a server is valid.
	Lifetime = 90 * day
)

// NewAuthority makes the authority of a kind of endpoint.
func NewAuthority(kind string) (*tls.Certificate, error) {
	return issue(&x509.Certificate{
		Subject: pkix.Name{CommonName: "Missing OS " + kind + " authority " + rand.Text()[:8]},
		IsCA:    true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}, authorityLifetime, nil)
}

// Issue makes a server's certificate for host names and addresses. The authority must have its Leaf.
func Issue(kind string, hosts []string, authority *tls.Certificate) (*tls.Certificate, error) {
	template := &x509.Certificate{
		Subject:  pkix.Name{CommonName: "Missing OS " + kind},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else if host != "" {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return issue(template, Lifetime, authority)
}

// issue makes a key and its certificate, which is self-signed without an authority.
func issue(template *x509.Certificate, lifetime time.Duration, authority *tls.Certificate) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template.NotBefore, template.NotAfter = time.Now().Add(-day), time.Now().Add(lifetime)
	template.BasicConstraintsValid = true
	if authority == nil {
		authority = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, authority.Leaf, key.Public(), authority.PrivateKey)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}
