package account

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
)

const (
	// Namespace keeps the signatures of logins apart from all others that a key makes.
	Namespace = "dc-login"
	// MaxKeysBytes bounds a user's file of keys.
	MaxKeysBytes = 32 * dc.KiB

	minRSABits = 2048
	// The signatures are those of `ssh-keygen -Y sign`, which OpenSSH describes in PROTOCOL.sshsig.
	magic   = "SSHSIG"
	pemType = "SSH SIGNATURE"
)

// ParseKeys reads public keys in the format of authorized_keys. Its error names the first bad line.
func ParseKeys(text []byte) (keys []ssh.PublicKey, err error) {
	if len(text) > MaxKeysBytes {
		return nil, dc.Errorf(dc.TooLarge, "", "", "the keys exceed the limit of %d bytes", MaxKeysBytes)
	}
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if line = bytes.TrimSpace(line); len(line) == 0 || line[0] == '#' {
			continue
		}
		key, err := parseKey(line)
		if err != nil {
			return nil, dc.Errorf(dc.Invalid, "", "", "line %d: %w", number, err)
		}
		if keys = append(keys, key); len(keys) > dc.MaxUserKeys {
			return nil, dc.Errorf(dc.TooLarge, "", "", "a file has at most %d keys (MaxUserKeys)", dc.MaxUserKeys)
		}
	}
	return keys, nil
}

func parseKey(line []byte) (ssh.PublicKey, error) {
	if bytes.Contains(line, []byte("PRIVATE KEY-----")) {
		return nil, errors.New("this is a private key; write the public one, whose file name ends in .pub")
	}
	key, _, options, _, err := ssh.ParseAuthorizedKey(line)
	switch {
	case err != nil:
		return nil, errors.New("expected an SSH public key, such as the line in ~/.ssh/id_ed25519.pub")
	case len(options) > 0:
		return nil, fmt.Errorf("options such as %.40q are not supported", options[0])
	}
	return key, checkKey(key)
}

// checkKey refuses weak keys, and certificates.
func checkKey(key ssh.PublicKey) error {
	if strings.Contains(key.Type(), "-cert-") || key.Type() == "ssh-dss" {
		return fmt.Errorf("keys of type %s are not supported; use ssh-ed25519, ECDSA or RSA", key.Type())
	}
	if inner, ok := key.(ssh.CryptoPublicKey); ok {
		if k, ok := inner.CryptoPublicKey().(*rsa.PublicKey); ok && k.N.BitLen() < minRSABits {
			return fmt.Errorf("an RSA key needs at least %d bits", minRSABits)
		}
	}
	return nil
}

// KeyHash identifies a public key.
func KeyHash(key ssh.PublicKey) []byte {
	sum := sha256.Sum256(key.Marshal())
	return sum[:]
}

// An envelope is a signature with its key. It follows the magic.
type envelope struct {
	Version                   uint32
	Key                       []byte
	Namespace, Reserved, Hash string
	Signature                 []byte
}

// signedData is what the key signs for a message; nil if the hash is unknown.
func signedData(hash string, message []byte) []byte {
	var digest []byte
	switch hash {
	case "sha256":
		sum := sha256.Sum256(message)
		digest = sum[:]
	case "sha512":
		sum := sha512.Sum512(message)
		digest = sum[:]
	default:
		return nil
	}
	return append([]byte(magic), ssh.Marshal(struct {
		Namespace, Reserved, Hash string
		Digest                    []byte
	}{Namespace, "", hash, digest})...)
}

// Sign signs a statement as `ssh-keygen -Y sign -n dc-login` does.
func Sign(signer ssh.Signer, statement []byte) (_ []byte, err error) {
	const hash = "sha512"
	var sig *ssh.Signature
	kind := signer.PublicKey().Type()
	if s, ok := signer.(ssh.AlgorithmSigner); ok && (kind == ssh.KeyAlgoRSA || kind == ssh.CertAlgoRSAv01) {
		sig, err = s.SignWithAlgorithm(rand.Reader, signedData(hash, statement), ssh.KeyAlgoRSASHA512)
	} else {
		sig, err = signer.Sign(rand.Reader, signedData(hash, statement))
	}
	if err != nil {
		return nil, err
	}
	e := envelope{
		Version: 1, Key: signer.PublicKey().Marshal(), Namespace: Namespace, Hash: hash, Signature: ssh.Marshal(sig),
	}
	return pem.EncodeToMemory(&pem.Block{Type: pemType, Bytes: append([]byte(magic), ssh.Marshal(e)...)}), nil
}

// openEnvelope reads a signature of a login.
func openEnvelope(signature []byte) (e envelope, sig ssh.Signature, _ error) {
	block, _ := pem.Decode(signature)
	if block == nil || block.Type != pemType || !bytes.HasPrefix(block.Bytes, []byte(magic)) ||
		ssh.Unmarshal(block.Bytes[len(magic):], &e) != nil || ssh.Unmarshal(e.Signature, &sig) != nil ||
		e.Version != 1 || e.Namespace != Namespace || signedData(e.Hash, nil) == nil {
		return e, sig, dc.Errorf(dc.Invalid, "", "", "expected a signature by `ssh-keygen -Y sign -n %s`", Namespace)
	}
	return e, sig, nil
}

// Verify returns the one of keys that has made a signature of the statement. The error is of kind dc.Invalid if it is
// no signature of a login, and dc.Denied if none of the keys has made it.
func Verify(keys []ssh.PublicKey, statement, signature []byte) (ssh.PublicKey, error) {
	e, sig, err := openEnvelope(signature)
	if err != nil {
		return nil, err
	}
	for _, key := range keys {
		weak := sig.Format == ssh.KeyAlgoRSA // with SHA-1
		if !weak && bytes.Equal(key.Marshal(), e.Key) && key.Verify(signedData(e.Hash, statement), &sig) == nil {
			return key, nil
		}
	}
	return nil, dc.Errorf(dc.Denied, "", "",
		"the statement is not signed by a key of that user, or there is no such user")
}
