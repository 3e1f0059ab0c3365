package pki

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"missingos/srv/dc"
)

// shownWith returns what the peers of a node see whose certificate has these terms.
func shownWith(t *testing.T, ca *Authority, key ed25519.PrivateKey, terms Terms) (*Identity, tls.ConnectionState) {
	t.Helper()
	terms.Issued, terms.Lifetime = time.Now(), time.Hour
	csr, err := NewRequest(key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := ca.Issue(csr, terms)
	if err != nil {
		t.Fatal(err)
	}
	id, err := NewIdentity(ca.cluster, terms.Node, "", key, der, ca.cert.Raw)
	if err != nil {
		t.Fatal(err)
	}
	return id, tls.ConnectionState{PeerCertificates: []*x509.Certificate{id.Certificate().leaf, ca.cert}}
}

func TestAWorkerCannotPassForAMember(t *testing.T) {
	ca, _ := NewAuthority("c")
	own, _ := NewAuthority("c")
	_, memberKey, _ := ed25519.GenerateKey(nil)
	_, workerKey, _ := ed25519.GenerateKey(nil)
	member, _ := shownWith(t, ca, memberKey, Terms{Node: 1, KeysOnly: true})
	worker, honest := shownWith(t, ca, workerKey, Terms{Node: 2, KeysOnly: true, Worker: true})
	_, selfMade := shownWith(t, own, workerKey, Terms{Node: 2})
	der, _ := worker.Request()
	csr, _ := ParseRequest(der)
	member.SetRoster(Roster{
		KeyHash: func(dc.NodeID) []byte { return KeyHash(csr) }, Now: time.Now,
		Worker: func(n dc.NodeID) bool { return n == 2 },
	})
	if err := member.Verify(honest); err != nil || !IsWorker(honest) || !worker.Certificate().KeysOnly {
		t.Errorf("a worker's own certificate: %v", err)
	}
	if member.Verify(selfMade) == nil {
		t.Error("during a rotation, a worker is accepted with a certificate that does not say what it is")
	}
	if Pinned(member.Fingerprint()).VerifyConnection(honest) == nil {
		t.Error("a joining node would send its token to a worker")
	}
	if member.Anonymous().VerifyConnection(honest) == nil {
		t.Error("a node would take a new authority from a worker")
	}
}
