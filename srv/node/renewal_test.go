package node

import (
	"errors"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/pki"
)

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
	present, rotated, other := certificates(3, 3), certificates(5, 6), certificates(3, 99)
	own, renewed, earlier, latest, sameEpoch, false99 := present[0], present[1], rotated[0], rotated[1], other[0], other[1]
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
