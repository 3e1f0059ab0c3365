package node

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/pki"
)

func TestTheFirstNodeStartsWithAShortCertificateAndARecordedKey(t *testing.T) {
	dir := initialized(t)
	id, err := pki.LoadIdentity(dir)
	known, unread := loadMap(dir)
	if err := errors.Join(err, unread); err != nil {
		t.Fatal(err)
	}
	if got := id.Certificate().Lifetime; got != pki.DefaultLifetime {
		t.Errorf("the certificate lasts %v", got)
	}
	d := newDirectory(id.Node, dir, known, slog.New(slog.DiscardHandler))
	if !d.hasAllKeys() {
		t.Errorf("the map is %v", known)
	}
}

func TestRecoverAcceptsASurvivorInTheNextPhaseOfARotation(t *testing.T) {
	dir := initialized(t)
	id, err := pki.LoadIdentity(dir)
	if err != nil {
		t.Fatal(err)
	}
	inPhase := func(epoch uint64) (*pki.Certificate, tls.ConnectionState) {
		ca, _ := pki.NewAuthority(id.Cluster)
		issuer, _, _ := ca.Marshal()
		csr, _ := id.Request()
		terms := pki.Terms{Node: id.Node, Issued: time.Now(), Lifetime: time.Hour, Epoch: epoch, KeysOnly: true}
		der, _ := ca.Issue(csr, terms)
		c, err := id.ParseCertificate(der, issuer)
		if err != nil {
			t.Fatal(err)
		}
		leaf, _ := x509.ParseCertificate(der)
		return c, tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}
	}
	own, _ := inPhase(1)
	if err := own.Save(dir); err != nil {
		t.Fatal(err)
	}
	stopped, err := OpenStopped(dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer stopped.Close()
	_, peer := inPhase(2)
	if err := stopped.Identity().Verify(peer); err != nil {
		t.Error(err)
	}
}

func TestWhichOfferAReturningNodeTakes(t *testing.T) {
	id, err := pki.LoadIdentity(initialized(t))
	if err != nil {
		t.Fatal(err)
	}
	// certificates gives those of one new authority, for some epochs.
	certificates := func(epochs ...uint64) (all []*pki.Certificate) {
		ca, _ := pki.NewAuthority(id.Cluster)
		issuer, _, _ := ca.Marshal()
		csr, _ := id.Request()
		for _, epoch := range epochs {
			der, _ := ca.Issue(csr, pki.Terms{Node: id.Node, Issued: time.Now(), Lifetime: time.Hour, Epoch: epoch})
			c, err := id.ParseCertificate(der, issuer)
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, c)
		}
		return all
	}
	present, rotated, other := certificates(3, 3, 4), certificates(5, 6), certificates(3, 99)
	own, renewed, earlier, latest := present[0], present[1], rotated[0], rotated[1]
	sameEpoch, false99 := other[0], other[1]
	by := func(n dc.NodeID, c *pki.Certificate) offer { return offer{from: n, recorded: true, cert: c} }
	removed := func(n dc.NodeID) offer { return offer{from: n, recorded: true, err: ErrRemoved} }
	for _, tt := range []struct {
		name    string
		offers  []offer
		want    *pki.Certificate
		removed bool
	}{
		{name: "nobody answers", offers: []offer{{err: dc.Unavailable}}},
		{"a new authority", []offer{by(2, renewed), by(3, renewed), by(4, latest)}, latest, false},
		{"its latest epoch", []offer{by(2, earlier), by(3, latest)}, latest, false},
		{"the authority of most", []offer{by(2, false99), by(3, earlier), by(4, latest)}, latest, false},
		{"one vote each", []offer{by(2, false99), by(2, false99), by(3, latest), by(4, latest)}, latest, false},
		{"an unknown node renews", []offer{{from: 9, cert: renewed}}, renewed, false},
		{"a member names a later epoch", []offer{by(2, present[2])}, present[2], false},
		{name: "an unknown node names a later epoch", offers: []offer{{from: 9, cert: present[2]}}},
		{name: "an unknown node names an authority", offers: []offer{{from: 9, cert: false99}}},
		{name: "another authority of the same epoch", offers: []offer{by(2, sameEpoch)}},
		{"removed, which one holder has missed", []offer{by(2, renewed), removed(3)}, nil, true},
		{"removed, says one against two", []offer{removed(2), by(3, latest), by(4, latest)}, latest, false},
		{name: "removed, says an unknown node", offers: []offer{{from: 9, err: ErrRemoved}}},
	} {
		got, err := choose(own, tt.offers)
		if got != tt.want || errors.Is(err, ErrRemoved) != tt.removed || (got == nil) == (err == nil) {
			t.Errorf("%s: got %+v, %v", tt.name, got, err)
		}
	}
}
