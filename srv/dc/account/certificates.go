package account

import (
	"bytes"
	"math"
	"slices"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
)

// CertificateOf returns the SSH certificate that a signature names as its key, or nil. It verifies nothing.
func CertificateOf(signature []byte) *ssh.Certificate {
	e, _, err := openEnvelope(signature)
	if err != nil {
		return nil
	}
	key, _ := ssh.ParsePublicKey(e.Key)
	cert, _ := key.(*ssh.Certificate)
	return cert
}

// CheckCertificate says why a certificate does not let its key log in as a user at a time.
func CheckCertificate(cert *ssh.Certificate, authorities []ssh.PublicKey, user string, now time.Time) error {
	refuse := func(format string, args ...any) error {
		return dc.Errorf(dc.Denied, "", "", "the certificate "+format, args...)
	}
	signedBy := func(key ssh.PublicKey) bool { return bytes.Equal(key.Marshal(), cert.SignatureKey.Marshal()) }
	switch {
	case !slices.ContainsFunc(authorities, signedBy):
		return refuse("is signed by %s, which is not in /dc/auth/authorities", ssh.FingerprintSHA256(cert.SignatureKey))
	case cert.Signature.Format == ssh.KeyAlgoRSA:
		return refuse("is signed with SHA-1")
	case cert.CertType != ssh.UserCert:
		return refuse("is a host's, not a user's")
	case !slices.Contains(cert.ValidPrincipals, user): // CertChecker takes an empty list for all users
		return refuse("does not name %s among its principals", user)
	case len(cert.CriticalOptions) > 0:
		return refuse("has a critical option, such as force-command or source-address, which a login cannot honour")
	}
	err := checkKey(cert.Key)
	if err == nil {
		err = (&ssh.CertChecker{Clock: func() time.Time { return now }}).CheckCert(user, cert)
	}
	if err != nil {
		return refuse("is not valid: %v", err)
	}
	return nil
}

// End is when a login by the statement ends: no later than the certificate that has signed it, which may be nil.
func (s Statement) End(cert *ssh.Certificate) time.Time {
	if cert != nil && cert.ValidBefore <= math.MaxInt64 && int64(cert.ValidBefore) <= s.Expires.Unix() {
		return time.Unix(int64(cert.ValidBefore), 0)
	}
	return s.Expires
}
