package ctl

import (
	"bytes"
	"strings"

	"golang.org/x/crypto/ssh"
)

// certificateSuffix ends the name of a certificate, as `ssh-keygen -s` writes it beside its key.
const certificateSuffix = "-cert.pub"

// certificateBeside names the certificate for the file of a private key, a public key or that certificate.
func certificateBeside(file string) string {
	return strings.TrimSuffix(strings.TrimSuffix(file, certificateSuffix), ".pub") + certificateSuffix
}

// certified returns a signer with the certificate in a file, if that is one for the key of signer, which may be nil.
func certified(signer ssh.Signer, file string) []ssh.Signer {
	_, key, _ := readKey(file)
	if cert, ok := key.(*ssh.Certificate); ok && signer != nil {
		if withCertificate, err := ssh.NewCertSigner(cert, signer); err == nil {
			return []ssh.Signer{withCertificate}
		}
	}
	return nil
}

// agentSignersFor chooses the signers of the agent that have the same key as a public key or a certificate. Those with
// a certificate, from the agent or from a file, come first.
func agentSignersFor(held []ssh.Signer, public ssh.PublicKey, certificateFile string) []ssh.Signer {
	wanted, _ := keyIn(public)
	var certificates, keys []ssh.Signer
	for _, signer := range held {
		switch key, isCertificate := keyIn(signer.PublicKey()); {
		case !bytes.Equal(key, wanted):
		case isCertificate:
			certificates = append(certificates, signer)
		default:
			certificates, keys = append(certificates, certified(signer, certificateFile)...), append(keys, signer)
		}
	}
	return append(certificates, keys...)
}

// keyIn gives the bytes of a public key, or of the key in a certificate.
func keyIn(public ssh.PublicKey) (key []byte, isCertificate bool) {
	parsed, _ := ssh.ParsePublicKey(public.Marshal()) // the keys of the agent have a type of their own
	if cert, ok := parsed.(*ssh.Certificate); ok {
		return cert.Key.Marshal(), true
	}
	return public.Marshal(), false
}
