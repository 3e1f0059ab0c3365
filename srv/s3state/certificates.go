package s3state

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"missingos/srv/internal/servercert"
)

// Each of these files holds certificates and a private key.
const (
	authorityFile = "authority.pem"
	serverFile    = "server.pem" // the operator's own, if any
)

// The types of the blocks that may hold the authority's key.
const plainKey, sealedKey = "PRIVATE KEY", "DC SEALED KEY"

// CreateAuthority makes the certificate authority unless there is a usable one, and publishes its certificate.
func (s State) CreateAuthority() error {
	fresh, err := servercert.NewAuthority("S3")
	if err != nil {
		return err
	}
	key, err := x509.MarshalPKCS8PrivateKey(fresh.PrivateKey)
	if err != nil {
		return err
	}
	block := &pem.Block{Type: sealedKey}
	if block.Bytes, err = s.dir().Seal(key); errors.Is(err, ErrCannotSeal) {
		block = &pem.Block{Type: plainKey, Bytes: key}
	} else if err != nil {
		return err
	}
	publish := os.Link
	if _, err := s.keyPair(authorityFile); errors.Is(err, ErrLost) {
		publish = os.Rename
	}
	text := append(publicPEM(fresh), pem.EncodeToMemory(block)...)
	if err := s.dir().Write(s.Path(authorityFile), text, 0o600, publish); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	authority, err := s.keyPair(authorityFile)
	if err != nil {
		return err
	}
	return s.dir().Write(filepath.Join(s.Mount, PublicAuthority), publicPEM(authority), 0o644, os.Rename)
}

// ServerCertificate gives the operator's certificate, or else a new one for these host names and addresses.
func (s State) ServerCertificate(hosts []string) (*tls.Certificate, error) {
	if own, err := s.keyPair(serverFile); !errors.Is(err, fs.ErrNotExist) {
		return own, err
	}
	authority, err := s.keyPair(authorityFile)
	if err != nil {
		return nil, err
	}
	return servercert.Issue("S3", hosts, authority)
}

func (s State) keyPair(name string) (*tls.Certificate, error) {
	text, err := s.dir().Read(name)
	if err != nil {
		return nil, err
	}
	var pair tls.Certificate
	if text, err = convertKey(text, sealedKey, plainKey, s.dir().Unseal); err == nil {
		pair, err = tls.X509KeyPair(text, text)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.Path(name), err)
	}
	return &pair, nil
}

// convertKey replaces the blocks of one type.
func convertKey(text []byte, from, to string, convert func([]byte) ([]byte, error)) (result []byte, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == from {
			if block.Bytes, err = convert(block.Bytes); err != nil {
				return nil, err
			}
			block.Type = to
		}
		result = append(result, pem.EncodeToMemory(block)...)
	}
	return result, nil
}

func (s State) authorityIsPlain() (bool, error) {
	text, err := s.dir().Read(authorityFile)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return bytes.Contains(text, []byte(plainKey)), err
}

func (s State) sealAuthority() error {
	text, err := s.dir().Read(authorityFile)
	if err != nil || !bytes.Contains(text, []byte(plainKey)) {
		return err
	}
	if text, err = convertKey(text, plainKey, sealedKey, s.dir().Seal); err != nil {
		return err
	}
	return s.dir().Write(s.Path(authorityFile), text, 0o600, os.Rename)
}

func publicPEM(c *tls.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Certificate[0]})
}
