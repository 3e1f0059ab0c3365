package proxy

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"missingos/srv/pki"
)

// identityTimeout is how long a connection waits for the job's first certificate.
const identityTimeout = 10 * time.Second

// An identity is a parsed Credential. It never changes.
type identity struct {
	cluster     string
	job         pki.Job
	own         tls.Certificate
	authorities []*x509.Certificate
	clockOffset time.Duration
}

func (p *proxy) setIdentityLocked(c *Credential) error {
	id, err := parseCredential(p.Cluster, c)
	if err == nil {
		p.identity = id
	}
	return err
}

func parseCredential(cluster string, c *Credential) (*identity, error) {
	if len(c.Seed) != ed25519.SeedSize {
		return nil, errors.New("the daemon has sent a key of an unknown kind")
	}
	id := &identity{
		cluster: cluster, clockOffset: c.ClockOffset,
		own: tls.Certificate{Certificate: [][]byte{c.Certificate}, PrivateKey: ed25519.NewKeyFromSeed(c.Seed)},
	}
	for _, der := range c.Authorities {
		authority, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("the authority's certificate: %w", err)
		}
		id.authorities = append(id.authorities, authority)
	}
	leaf, err := x509.ParseCertificate(c.Certificate)
	if err == nil {
		id.job, err = pki.VerifyJob(leaf, id.authorities, id.cluster, leaf.NotBefore)
	}
	if err != nil {
		return nil, fmt.Errorf("the job's certificate: %w", err)
	}
	id.own.Leaf = leaf
	return id, nil
}

func (p *proxy) awaitIdentity() (id *identity, err error) {
	if !p.await(identityTimeout, func() bool { id = p.identity; return id != nil }) {
		return nil, fmt.Errorf("job %s has no certificate on this node yet", p.Job)
	}
	return id, nil
}

// config gives the settings of one handshake, for either side. check is told which job the peer is.
func (id *identity) config(check func(pki.Job) error) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocolName}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{id.own}, ClientAuth: tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // names of hosts mean nothing here; VerifyConnection checks the signature and the job
		VerifyConnection: func(cs tls.ConnectionState) error {
			if len(cs.PeerCertificates) == 0 {
				return errors.New("the peer presented no certificate")
			}
			now := time.Now().Add(-id.clockOffset)
			peer, err := pki.VerifyJob(cs.PeerCertificates[0], id.authorities, id.cluster, now)
			if err != nil {
				return err
			}
			return check(peer)
		},
	}
}
