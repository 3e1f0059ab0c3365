package account

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"errors"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
)

func TestASignatureHoldsOnlyForItsStatementAndKey(t *testing.T) {
	_, edKey, _ := ed25519.GenerateKey(nil)
	ecKey, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	rsaKey, _ := rsa.GenerateKey(rand.Reader, minRSABits)
	var others []ssh.PublicKey
	for _, private := range []any{edKey, ecKey, rsaKey} {
		signer, err := ssh.NewSignerFromKey(private)
		if err != nil {
			t.Fatal(err)
		}
		own, err := ParseKeys(ssh.MarshalAuthorizedKey(signer.PublicKey()))
		if err != nil {
			t.Fatal(err)
		}
		signature, err := Sign(signer, []byte("yes"))
		if _, refused := Verify(own, []byte("yes"), signature); err != nil || refused != nil {
			t.Errorf("%T: %v, %v", private, err, refused)
		}
		if _, err := Verify(own, []byte("no"), signature); !errors.Is(err, dc.Denied) {
			t.Errorf("%T, another statement: %v", private, err)
		}
		if _, err := Verify(others, []byte("yes"), signature); !errors.Is(err, dc.Denied) {
			t.Errorf("%T, other keys: %v", private, err)
		}
		others = append(others, own...)
	}
}

func FuzzParsers(f *testing.F) {
	signer, _ := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	signature, _ := Sign(signer, []byte("yes"))
	f.Add(signature)
	f.Add(ssh.MarshalAuthorizedKey(signer.PublicKey()))
	f.Add(Statement{User: "ada", Only: []string{"kv:ro"}, Issued: time.Unix(0, 0), Expires: time.Unix(9, 0)}.Encode())
	f.Add([]byte("7d"))
	cert := &ssh.Certificate{Key: signer.PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{"ada"}}
	cert.ValidBefore = ssh.CertTimeInfinity
	_ = cert.SignCert(strings.NewReader(strings.Repeat("nonce", 9)), signer)
	certified, _ := ssh.NewCertSigner(cert, signer)
	signature, _ = Sign(certified, []byte("yes"))
	f.Add(signature)
	f.Fuzz(func(t *testing.T, text []byte) {
		if _, err := Verify([]ssh.PublicKey{signer.PublicKey()}, []byte("no"), text); err == nil {
			t.Error("a statement that was never signed is accepted")
		}
		cert, authorities := CertificateOf(text), []ssh.PublicKey{signer.PublicKey()}
		if cert != nil && CheckCertificate(cert, authorities, "bob", time.Now()) == nil {
			t.Error("a certificate that was never issued is accepted")
		}
		if end := (Statement{Expires: time.Unix(9, 0)}).End(cert); end.Unix() > 9 {
			t.Errorf("a certificate prolongs a login until %s", end)
		}
		if keys, _ := ParseKeys(text); len(keys) > dc.MaxUserKeys {
			t.Errorf("%d keys", len(keys))
		}
		if life, err := ParseLife(string(text)); err == nil && (life <= 0 || life > dc.MaxLogin) {
			t.Errorf("a login of %s", life)
		}
		if s, err := ParseStatement(text); err == nil {
			if _, err := ParseStatement(s.Encode()); err != nil {
				t.Errorf("%s: %v", s.Encode(), err)
			}
		}
	})
}

func TestSpellingsOfALife(t *testing.T) {
	for word, want := range map[string]time.Duration{
		"90m": 90 * time.Minute, "7d": 168 * time.Hour, "1w": 168 * time.Hour, "1d12h": 36 * time.Hour,
		"8": 0, "-1d": 0, "10ms": 0, "65535d": 0,
	} {
		if got, err := ParseLife(word); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v, %v, want %v", word, got, err, want)
		}
	}
}
