package pki

import (
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"testing"
	"time"

	"missingos/srv/dc"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
)

var epochZero = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// issued gives terms of 30 days that begin some time after epochZero.
func issued(n dc.NodeID, after time.Duration) Terms {
	return Terms{Node: n, Issued: epochZero.Add(after), Lifetime: DefaultLifetime}
}

// holder makes a node with a new key.
func holder(t testing.TB, a *Authority, terms Terms) *Identity {
	t.Helper()
	_, key, _ := ed25519.GenerateKey(nil)
	id := &Identity{Cluster: a.cluster, Node: terms.Node, key: key}
	renew(t, id, a, terms)
	return id
}

func renew(t testing.TB, id *Identity, a *Authority, terms Terms) {
	t.Helper()
	csr, err := id.Request()
	der, unsigned := a.Issue(csr, terms)
	c, unparsed := id.ParseCertificate(der, a.cert.Raw)
	if err := errors.Join(err, unsigned, unparsed); err != nil {
		t.Fatal(err)
	}
	if c.Terms != terms {
		t.Fatalf("the certificate says %+v, want %+v", c.Terms, terms)
	}
	id.Use(c)
}

// know gives id a clock and the keys of members. It returns how often a peer has outdated id.
func know(id *Identity, now time.Duration, members ...*Identity) *int {
	keys, outdated := map[dc.NodeID][]byte{}, new(int)
	for _, m := range members {
		sum := sha256.Sum256(m.Certificate().leaf.RawSubjectPublicKeyInfo)
		keys[m.Node] = sum[:]
	}
	id.SetRoster(Roster{
		KeyHash: func(n dc.NodeID) []byte { return keys[n] }, Now: func() time.Time { return epochZero.Add(now) },
		Outdated: func(Terms) { *outdated++ },
	})
	return outdated
}

func anybody(dc.NodeID) error { return nil }

// admits tells whether server lets client in, whatever the client thinks of the server.
func admits(t *testing.T, server, client *Identity) bool {
	t.Helper()
	_, err, _ := shake(t, server.Server(anybody), withoutChecks(client.Client(server.Node)))
	return err == nil
}

func TestACertificateExpiresByTheVerifiersOwn(t *testing.T) {
	a := authority(t)
	for _, tt := range []struct {
		name           string
		own, peer, now time.Duration
		want           bool
	}{
		{"both are fresh", 9 * day, 0, 10 * day, true},
		{"the peer was off for a year", year, 0, year, false},
		{"the peer's has just expired", 31 * day, 0, 31 * day, false},
		{"both were off for a year", 9 * day, 0, year, true},
		{"the verifier's clock is a year behind", 0, 9 * day, -year, true},
		{"the verifier was off for a year", 0, year, year, true},
		{"the verifier's own was issued by a clock that was ahead", year, 0, day, true},
	} {
		server := holder(t, a, issued(1, tt.own))
		know(server, tt.now)
		if got := admits(t, server, holder(t, a, issued(2, tt.peer))); got != tt.want {
			t.Errorf("%s: admitted is %v", tt.name, got)
		}
	}
}

func TestWhoIsAdmittedInEachPhaseOfARotation(t *testing.T) {
	old := authority(t)
	next, err := NewAuthority(old.cluster)
	if err != nil {
		t.Fatal(err)
	}
	terms := func(n dc.NodeID, epoch uint64) (*Authority, Terms) {
		terms := issued(n, 0)
		terms.Epoch, terms.KeysOnly = epoch, epoch == 1 || epoch == 2
		return []*Authority{old, old, next, next}[epoch], terms
	}
	server, member := holder(t, old, issued(1, 0)), holder(t, old, issued(2, 0))
	know(server, 0, member)
	forged, unknown := holder(t, old, issued(2, 0)), holder(t, old, issued(9, 0))
	for epoch := range uint64(4) {
		a, own := terms(1, epoch)
		renew(t, server, a, own)
		for theirs := range uint64(4) {
			a, peer := terms(2, theirs)
			renew(t, member, a, peer)
			want := own.KeysOnly || epoch/2 == theirs/2
			if got := admits(t, server, member); got != want {
				t.Errorf("epoch %d: a member of epoch %d is admitted: %v", epoch, theirs, got)
			}
		}
		if admits(t, server, forged) {
			t.Errorf("epoch %d: a member's name with another key is admitted", epoch)
		}
		if got := admits(t, server, unknown); got != (epoch == 0) {
			t.Errorf("epoch %d: an unknown node of the old authority is admitted: %v", epoch, got)
		}
	}
}

func TestANodeThatMissedARotationTrustsRecordedKeys(t *testing.T) {
	old := authority(t)
	next, err := NewAuthority(old.cluster)
	if err != nil {
		t.Fatal(err)
	}
	later := issued(1, year)
	later.Epoch = 6
	peer, impostor, returning := holder(t, next, later), holder(t, old, later), holder(t, old, issued(2, 0))
	outdated := know(returning, year, peer)
	if _, _, err := shake(t, peer.Server(anybody), returning.Client(1)); err == nil || *outdated != 1 {
		t.Errorf("an ordinary connection gave %v and %d hints, want an error and one", err, *outdated)
	}
	if _, _, err := shake(t, peer.Server(anybody), returning.Anonymous()); err != nil {
		t.Errorf("asking the peer: %v", err)
	}
	if _, _, err := shake(t, impostor.Server(anybody), returning.Anonymous()); err == nil {
		t.Error("a peer with the old authority's signature and another key was believed")
	}
}

func TestSettingsFollowARenewal(t *testing.T) {
	a := authority(t)
	server, client := holder(t, a, issued(1, year)), holder(t, a, issued(2, 0))
	know(server, year)
	know(client, year)
	accept, dial := server.Server(anybody), client.Client(1)
	if _, err, _ := shake(t, accept, dial); err == nil {
		t.Fatal("an expired certificate was accepted")
	}
	renew(t, client, a, issued(2, year))
	if _, serverErr, clientErr := shake(t, accept, dial); serverErr != nil || clientErr != nil {
		t.Errorf("after the renewal: %v, %v", serverErr, clientErr)
	}
}

func TestAnExpiredIdentityLoads(t *testing.T) {
	a, dir := authority(t), t.TempDir()
	key, err := CreateKey(dir)
	if err != nil {
		t.Fatal(err)
	}
	id, terms := &Identity{Cluster: a.cluster, Node: 1, key: key}, issued(1, -20*year)
	terms.Epoch, terms.KeysOnly = 4, true
	renew(t, id, a, terms)
	if err := id.Save(dir); err != nil {
		t.Fatal(err)
	}
	if loaded, err := LoadIdentity(dir); err != nil || loaded.Certificate().Terms != terms {
		t.Errorf("got %+v, %v", loaded, err)
	}
}

func FuzzParseCertificate(f *testing.F) {
	a, err := NewAuthority("c1")
	if err != nil {
		f.Fatal(err)
	}
	id := holder(f, a, issued(1, 0))
	f.Add(id.Certificate().leaf.Raw, a.cert.Raw)
	f.Add(a.cert.Raw, a.cert.Raw)
	f.Fuzz(func(t *testing.T, leaf, issuer []byte) {
		if c, err := id.ParseCertificate(leaf, issuer); err == nil && c.Terms != id.Certificate().Terms {
			t.Errorf("accepted %+v", c.Terms)
		}
	})
}
