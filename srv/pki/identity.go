package pki

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
)

// Files of an identity, in the node's directory.
const (
	keyFile  = "node.key"
	certFile = "node.crt" // the node's certificate, then the authority's
	nodeFile = "node.json"
)

// Identity is one node's: who it is, its key and certificate, and whom it trusts.
type Identity struct {
	Cluster string
	Node    dc.NodeID
	Name    string

	key     ed25519.PrivateKey
	current atomic.Pointer[Certificate]
	renewed atomic.Pointer[chan struct{}]
	roster  *Roster // nil unless a node runs with this identity

	unsummed bool // it was loaded from a record without a checksum
}

type nodeRecord struct {
	Sum     string `json:"sum,omitempty"` // of the other fields; first, so that its line can be deleted
	Version int    `json:"version"`
	Cluster string `json:"cluster"`
	Node    uint64 `json:"node"`
	Name    string `json:"name"`
}

func (r nodeRecord) sum() string {
	fields := fmt.Appendf(nil, "%d %q %d %q", r.Version, r.Cluster, r.Node, r.Name)
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE(fields))
}

// NewIdentity joins a key with the certificate that was made for it, and checks that they belong together. The
// certificate may have expired.
func NewIdentity(cluster string, node dc.NodeID, name string, key ed25519.PrivateKey, certDER, issuerDER []byte) (*Identity, error) {
	id := &Identity{Cluster: cluster, Node: node, Name: name, key: key}
	c, err := id.ParseCertificate(certDER, issuerDER)
	if err != nil {
		return nil, err
	}
	id.Use(c)
	return id, nil
}

// ParseCertificate checks that a certificate is for this node and its key, and that the issuer has signed it.
func (id *Identity) ParseCertificate(certDER, issuerDER []byte) (*Certificate, error) {
	issuer, err := x509.ParseCertificate(issuerDER)
	if err == nil {
		err = issuer.CheckSignatureFrom(issuer)
	}
	if err != nil {
		return nil, dc.Errorf(dc.Corrupt, "authority certificate", id.Cluster, "%w", err)
	}
	c := &Certificate{issuer: issuer}
	if c.leaf, err = x509.ParseCertificate(certDER); err == nil {
		c.Terms, err = termsOf(c.leaf, id.Cluster)
	}
	switch {
	case err != nil:
	case c.Node != id.Node:
		err = fmt.Errorf("it names %s", c.Node)
	case !id.key.Public().(ed25519.PublicKey).Equal(c.leaf.PublicKey):
		err = errors.New("it was made for another key")
	default:
		err = c.leaf.CheckSignatureFrom(issuer)
	}
	if err != nil {
		return nil, dc.Errorf(dc.Corrupt, "node certificate", id.Node.String(), "%w", err)
	}
	return c, nil
}

// Certificate gives the one that is in use.
func (id *Identity) Certificate() *Certificate { return id.current.Load() }

// Use makes all later handshakes show c and trust its authority, also those with settings that were made before.
func (id *Identity) Use(c *Certificate) {
	id.current.Store(c)
	next := make(chan struct{})
	if last := id.renewed.Swap(&next); last != nil {
		close(*last)
	}
}

// Renewed gives a channel that the next [Identity.Use] closes.
func (id *Identity) Renewed() <-chan struct{} { return *id.renewed.Load() }

// Request makes a certificate request for the node's key.
func (id *Identity) Request() ([]byte, error) { return NewRequest(id.key) }

// CreateKey gives the key in dir, made now if there is none, so that a join that is repeated asks for the same node.
func CreateKey(dir string) (ed25519.PrivateKey, error) {
	path := filepath.Join(dir, keyFile)
	block, err := readPEM(path, "PRIVATE KEY")
	if err == nil {
		return parseKey(block[0])
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, dc.Wrap(err, "make key", path)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, dc.Wrap(err, "make key", path)
	}
	return key, WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
}

// Save writes the certificates and the record of the node beside the key, which [CreateKey] has stored. The record comes last: with it
// the directory is a node's.
func (id *Identity) Save(dir string) error {
	if err := id.Certificate().Save(dir); err != nil {
		return err
	}
	return id.saveRecord(dir)
}

// Save replaces the certificates in a node's directory, both at once.
func (c *Certificate) Save(dir string) error {
	certs := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.leaf.Raw})
	certs = append(certs, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.issuer.Raw})...)
	return WriteFile(filepath.Join(dir, certFile), certs)
}

// AddChecksum writes the record of the node again if it was loaded without a checksum.
func (id *Identity) AddChecksum(dir string) error {
	if !id.unsummed {
		return nil
	}
	return id.saveRecord(dir)
}

func (id *Identity) saveRecord(dir string) error {
	r := nodeRecord{Version: 1, Cluster: id.Cluster, Node: uint64(id.Node), Name: id.Name}
	r.Sum = r.sum()
	record, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return dc.Wrap(err, "save identity", dir)
	}
	return WriteFile(filepath.Join(dir, nodeFile), append(record, '\n'))
}

// Exists tells whether dir holds an identity.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, nodeFile))
	return err == nil
}

// LoadIdentity reads what [Identity.Save] wrote; dc.NotFound if dir is no node's.
func LoadIdentity(dir string) (*Identity, error) {
	data, err := os.ReadFile(filepath.Join(dir, nodeFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, dc.Errorf(dc.NotFound, "load identity", dir,
			"this directory does not belong to a node yet: run `dcd init` (first node) or `dcd join`")
	}
	if err != nil {
		return nil, dc.Wrap(err, "load identity", dir)
	}
	var record nodeRecord
	switch err = json.Unmarshal(data, &record); {
	case err != nil:
	case record.Sum != "" && record.Sum != record.sum():
		err = errors.New("it does not match its checksum")
	case record.Version != 1:
		err = fmt.Errorf("unknown version %d", record.Version)
	}
	if err != nil {
		return nil, dc.Errorf(dc.Corrupt, "load identity", filepath.Join(dir, nodeFile),
			`%w: restore the file from a backup, or correct it and delete the field "sum"`, err)
	}
	id, err := loadKeys(dir, record)
	if errors.Is(err, dc.Corrupt) {
		return nil, dc.Errorf(dc.Corrupt, "load identity", dir, "%s, %s or %s is damaged: %w; restore them from a "+
			"backup, or remove the node with `dcctl node rm` and join it again", keyFile, certFile, nodeFile, err)
	}
	return id, err
}

func loadKeys(dir string, record nodeRecord) (*Identity, error) {
	keys, err := readPEM(filepath.Join(dir, keyFile), "PRIVATE KEY")
	if err != nil {
		return nil, err
	}
	key, err := parseKey(keys[0])
	if err != nil {
		return nil, err
	}
	certs, err := readPEM(filepath.Join(dir, certFile), "CERTIFICATE")
	if err != nil {
		return nil, err
	}
	if len(certs) != 2 {
		return nil, dc.Errorf(dc.Corrupt, "load identity", filepath.Join(dir, certFile), "%d certificates, want 2", len(certs))
	}
	id, err := NewIdentity(record.Cluster, dc.NodeID(record.Node), record.Name, key, certs[0], certs[1])
	if err != nil {
		return nil, err
	}
	id.unsummed = record.Sum == ""
	return id, nil
}

// Fingerprint is SHA-256 of the authority's certificate.
func (id *Identity) Fingerprint() [sha256.Size]byte { return id.Certificate().Authority().Fingerprint }

// certificate is what the node shows: itself and the authority, which a joining node compares with its token.
func (id *Identity) certificate() (*tls.Certificate, error) {
	c := id.Certificate()
	return &tls.Certificate{Certificate: [][]byte{c.leaf.Raw, c.issuer.Raw}, PrivateKey: id.key, Leaf: c.leaf}, nil
}

// WriteFile replaces path with data, readable by its owner only, durably and all at once.
func WriteFile(path string, data []byte) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return dc.Wrap(err, "write", path)
	}
	defer os.Remove(f.Name()) // after the rename there is nothing to remove
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err == nil {
		err = fsync.Path(filepath.Dir(path))
	}
	return dc.Wrap(err, "write", path)
}

// readPEM gives the blocks of a file, at least one, all of the given type.
func readPEM(path, kind string) ([][]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, dc.Wrap(err, "read", path)
	}
	var blocks [][]byte
	for {
		var b *pem.Block
		if b, data = pem.Decode(data); b == nil {
			break
		}
		if b.Type != kind {
			return nil, dc.Errorf(dc.Corrupt, "read", path, "holds a %s, want a %s", b.Type, kind)
		}
		blocks = append(blocks, b.Bytes)
	}
	if len(blocks) == 0 {
		return nil, dc.Errorf(dc.Corrupt, "read", path, "holds no %s", kind)
	}
	return blocks, nil
}

func parseKey(der []byte) (ed25519.PrivateKey, error) {
	k, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, dc.Errorf(dc.Corrupt, "parse key", "", "%w", err)
	}
	key, ok := k.(ed25519.PrivateKey)
	if !ok {
		return nil, dc.Errorf(dc.Corrupt, "parse key", "", "is %T, want ed25519", k)
	}
	return key, nil
}
