package pki

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"missingos/srv/dc"
)

// A Roster is what a running node knows beyond its own files. Its functions are called during handshakes, and must not
// block.
type Roster struct {
	// KeyHash gives the recorded [KeyHash] of a node; empty if the node or its key is unknown.
	KeyHash func(dc.NodeID) []byte
	// Now is the cluster's time.
	Now func() time.Time
	// Outdated is told the unverified terms of a node that was dialled, if they outdate this node's.
	Outdated func(Terms)
	// Worker, if set, tells whether a node is recorded as a worker.
	Worker func(dc.NodeID) bool
}

// SetRoster makes handshakes check peers against r. It must be called before the identity is shared.
func (id *Identity) SetRoster(r Roster) { id.roster = &r }

// verify checks a peer's chain and gives the node that it names.
func (id *Identity) verify(chain []*x509.Certificate) (dc.NodeID, error) {
	peer, recorded, err := id.identify(chain)
	if err != nil {
		return 0, err
	}
	own := id.Certificate()
	if own.KeysOnly && id.roster != nil {
		if !recorded {
			return 0, fmt.Errorf("the authority is being replaced, and no key of node %s is recorded", peer.Node)
		}
		return peer.Node, nil
	}
	if err := own.vouchesFor(chain[0]); err != nil {
		return 0, err
	}
	// This node's own certificate shows that the time has come. Its clock alone may be wrong, and nodes that were all
	// off for a year must still meet to renew.
	if expires := peer.Expires(); own.Issued.After(expires) && id.now().After(expires) {
		return 0, fmt.Errorf("the certificate of node %s expired at %s", peer.Node, expires.Format(time.RFC3339))
	}
	return peer.Node, nil
}

// identify reads a peer's certificate, and refuses it if another key is recorded for its node.
func (id *Identity) identify(chain []*x509.Certificate) (peer Terms, recorded bool, err error) {
	if len(chain) == 0 {
		return Terms{}, false, errors.New("the peer presented no certificate")
	}
	if peer, err = termsOf(chain[0], id.Cluster); err != nil || id.roster == nil {
		return peer, false, err
	}
	want := id.roster.KeyHash(peer.Node)
	if got := sha256.Sum256(chain[0].RawSubjectPublicKeyInfo); len(want) > 0 && !bytes.Equal(want, got[:]) {
		return Terms{}, false, fmt.Errorf("the certificate does not have the recorded key of node %s", peer.Node)
	}
	// During a rotation nobody's signature is checked, so a worker could make itself any certificate.
	if !peer.Worker && id.roster.Worker != nil && id.roster.Worker(peer.Node) {
		return Terms{}, false, fmt.Errorf("node %s is a worker, but its certificate does not say so", peer.Node)
	}
	return peer, len(want) > 0, nil
}

func (c *Certificate) vouchesFor(leaf *x509.Certificate) error {
	if err := leaf.CheckSignatureFrom(c.issuer); err != nil {
		return fmt.Errorf("the certificate was not signed by the authority that this node knows: %w", err)
	}
	return nil
}

func (id *Identity) now() time.Time {
	if id.roster == nil {
		return time.Now()
	}
	return id.roster.Now()
}

// compare tells the roster if a peer's certificate outdates this node's.
func (id *Identity) compare(chain []*x509.Certificate) {
	peer, _, err := id.identify(chain)
	if err == nil && id.roster != nil && !peer.Worker && peer.Outdates(id.Certificate().Terms) {
		id.roster.Outdated(peer)
	}
}
