package pki

import (
	"crypto/ed25519"
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"time"
)

func TestJobCertificates(t *testing.T) {
	const cluster = "c1"
	now, want := time.Now(), Job{Name: "web.v2", ID: 7, UID: 1000, User: "ada", Node: 3}
	ours, err := NewAuthority(cluster)
	other, err2 := NewAuthority(cluster)
	_, key, err3 := ed25519.GenerateKey(nil)
	csr, err4 := NewRequest(key)
	if err := errors.Join(err, err2, err3, err4); err != nil {
		t.Fatal(err)
	}
	parse := func(der []byte, err error) *x509.Certificate {
		cert, err2 := x509.ParseCertificate(der)
		if err := errors.Join(err, err2); err != nil {
			t.Fatal(err)
		}
		return cert
	}
	job, trusted := parse(ours.IssueJob(csr, want, now)), []*x509.Certificate{ours.cert}
	if got, err := VerifyJob(job, trusted, cluster, now); got != want || err != nil {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	if node, err := nodeOf(job, cluster); err == nil {
		t.Errorf("a job's certificate passes for that of node %s", node)
	}
	for _, tc := range []struct {
		cert    *x509.Certificate
		cluster string
		at      time.Time
		says    string
	}{
		{job, cluster, now.Add(JobLifetime + time.Second), "expired"},
		{job, "c2", now, "does not name a job"},
		{parse(other.IssueJob(csr, want, now)), cluster, now, "not signed"},
		{parse(ours.Sign(csr, 3)), cluster, now, "does not name a job"},
		{ours.cert, cluster, now, "does not name a job"},
	} {
		if _, err := VerifyJob(tc.cert, trusted, tc.cluster, tc.at); err == nil ||
			!strings.Contains(err.Error(), tc.says) {
			t.Errorf("%s: got %v, want %q", tc.cert.Subject, err, tc.says)
		}
	}
	for owner, owns := range map[string]bool{"ada": true, "1000": true, "bob": false, "0": false, "": false} {
		if want.OwnedBy(owner) != owns {
			t.Errorf("OwnedBy(%q) is not %v", owner, owns)
		}
	}
}
