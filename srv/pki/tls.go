package pki

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"

	"missingos/srv/dc"
)

// Server gives the settings of the node's listener. A peer may come without a certificate (it can then only join); one that shows a
// certificate must show this cluster's, of a node that refuse does not object to.
func (id *Identity) Server(refuse func(dc.NodeID) error) *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS13,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return id.certificate() },
		NextProtos:     []string{"h2"},
		ClientAuth:     tls.RequestClientCert,
		VerifyConnection: func(cs tls.ConnectionState) error {
			if len(cs.PeerCertificates) == 0 {
				return nil
			}
			n, err := id.verify(cs.PeerCertificates)
			if err != nil {
				return err
			}
			return refuse(n)
		},
	}
}

// Client gives the settings for calling one node: the peer must prove to be that node, or any node if peer is 0.
func (id *Identity) Client(peer dc.NodeID) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{"h2"},
		ServerName:         peer.String(),
		InsecureSkipVerify: true, // names of hosts mean nothing here; VerifyConnection checks the chain and the node
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return id.certificate()
		},
		VerifyConnection: func(cs tls.ConnectionState) error {
			id.compare(cs.PeerCertificates)
			n, err := id.verify(cs.PeerCertificates)
			if err == nil && peer != 0 && n != peer {
				err = fmt.Errorf("this is node %s, not %s", n, peer)
			}
			return err
		},
	}
}

// Anonymous gives the settings for asking any node for a new certificate. They show none. The peer must have the
// recorded key of its node, whatever its certificate is, or else a certificate of the authority that this node knows.
func (id *Identity) Anonymous() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{"h2"},
		InsecureSkipVerify: true, // VerifyConnection checks the key
		VerifyConnection: func(cs tls.ConnectionState) error {
			peer, recorded, err := id.identify(cs.PeerCertificates)
			if peer.Worker {
				return fmt.Errorf("node %s is a worker, which renews no certificates", peer.Node)
			}
			if err != nil || recorded {
				return err
			}
			return id.Certificate().vouchesFor(cs.PeerCertificates[0])
		},
	}
}

// Verify repeats the check of a peer's certificate, with what this node trusts now.
func (id *Identity) Verify(cs tls.ConnectionState) error {
	_, err := id.verify(cs.PeerCertificates)
	return err
}

// Recorded gives the node at the other end of a connection, and whether it has shown the key that is recorded for it.
func (id *Identity) Recorded(cs tls.ConnectionState) (dc.NodeID, bool) {
	peer, recorded, _ := id.identify(cs.PeerCertificates)
	return peer.Node, recorded
}

// Peer gives the node at the other end of a connection made with [Identity.Server]; false for a peer without a certificate.
func (id *Identity) Peer(cs tls.ConnectionState) (dc.NodeID, bool) {
	if len(cs.PeerCertificates) == 0 {
		return 0, false
	}
	n, err := nodeOf(cs.PeerCertificates[0], id.Cluster) // the chain was verified in the handshake
	return n, err == nil
}

// Pinned gives the settings for a first contact: the peer must be a full member under the authority with this
// fingerprint. Anybody else could use the join token that it is sent.
func Pinned(fingerprint [sha256.Size]byte) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{"h2"},
		InsecureSkipVerify: true, // VerifyConnection compares the authority with the token's
		VerifyConnection: func(cs tls.ConnectionState) error {
			chain := cs.PeerCertificates
			if len(chain) < 2 || sha256.Sum256(chain[len(chain)-1].Raw) != fingerprint {
				return errors.New("the node at that address belongs to another cluster than the join token, " +
					"or the token was made before `dcctl cert rotate`")
			}
			if !namesMember(chain[0]) {
				return errors.New("the peer at that address is not a full member of the cluster")
			}
			return chain[0].CheckSignatureFrom(chain[len(chain)-1]) // not its dates: this machine's clock may be wrong
		},
	}
}

// namesMember tells whether a certificate is that of a node which is no worker. The authority also signs for jobs.
func namesMember(leaf *x509.Certificate) bool {
	if len(leaf.URIs) != 1 {
		return false
	}
	_, err := nodeOf(leaf, leaf.URIs[0].Host)
	return err == nil && !isWorker(leaf)
}
