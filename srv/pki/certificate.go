package pki

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"slices"
	"strconv"
	"time"

	"missingos/srv/dc"
)

// Lifetimes of node certificates.
const (
	DefaultLifetime = 30 * 24 * time.Hour
	MinLifetime     = 3 * time.Second // X.509 counts whole seconds
	MaxLifetime     = 365 * 24 * time.Hour
)

// The organizational units of certificates with [Terms.KeysOnly] and [Terms.Worker].
const (
	keysOnlyUnit = "rotation"
	workerUnit   = "worker"
)

// Terms are what a node certificate says besides its key. They are in the certificate, and not in a file beside it, so
// that one rename replaces all that a node trusts.
type Terms struct {
	Node     dc.NodeID
	Issued   time.Time
	Lifetime time.Duration
	// Epoch rises with each phase of a rotation of the authority, and by one within a rotation.
	Epoch uint64
	// KeysOnly makes the holder accept exactly the peers whose keys are recorded, whoever signed their certificates.
	KeysOnly bool
	// Worker marks a node that holds no replica, block or key of the cluster.
	Worker bool
}

// Expires is the end of the lifetime.
func (t Terms) Expires() time.Time { return t.Issued.Add(t.Lifetime) }

// Outdates tells whether the holder of a certificate with these terms may refuse one with the old terms.
func (t Terms) Outdates(old Terms) bool { return t.Epoch > old.Epoch || t.Issued.After(old.Expires()) }

func (t Terms) subject() pkix.Name {
	name := pkix.Name{CommonName: t.Node.String()}
	if t.Epoch > 0 {
		name.SerialNumber = strconv.FormatUint(t.Epoch, 10)
	}
	if t.KeysOnly {
		name.OrganizationalUnit = []string{keysOnlyUnit}
	}
	if t.Worker {
		name.OrganizationalUnit = append(name.OrganizationalUnit, workerUnit)
	}
	return name
}

// IsWorker tells whether the peer of a connection has shown a worker's certificate.
func IsWorker(cs tls.ConnectionState) bool {
	return len(cs.PeerCertificates) > 0 && isWorker(cs.PeerCertificates[0])
}

func isWorker(leaf *x509.Certificate) bool {
	return slices.Contains(leaf.Subject.OrganizationalUnit, workerUnit)
}

// termsOf reads a certificate of a node of cluster. It checks no signature.
func termsOf(leaf *x509.Certificate, cluster string) (t Terms, err error) {
	if t.Node, err = nodeOf(leaf, cluster); err != nil {
		return Terms{}, err
	}
	if epoch := leaf.Subject.SerialNumber; epoch != "" {
		if t.Epoch, err = strconv.ParseUint(epoch, 10, 64); err != nil {
			return Terms{}, err
		}
	}
	t.Issued = leaf.NotBefore.Add(clockSkew)
	t.Lifetime = leaf.NotAfter.Sub(t.Issued)
	t.KeysOnly = slices.Contains(leaf.Subject.OrganizationalUnit, keysOnlyUnit)
	t.Worker = isWorker(leaf)
	return t, nil
}

// CheckLifetime refuses a lifetime that is out of range.
func CheckLifetime(lifetime time.Duration) error {
	if lifetime < MinLifetime || lifetime > MaxLifetime || lifetime%time.Second != 0 {
		return dc.Errorf(dc.Invalid, "certificate lifetime", "", "%s is not a whole number of seconds from %s to %gh",
			lifetime, MinLifetime, MaxLifetime.Hours())
	}
	return nil
}

// A Certificate is a node's own, with that of the authority that signed it. It never changes.
type Certificate struct {
	Terms
	leaf, issuer *x509.Certificate
}

// Authority describes the authority that signed c.
func (c *Certificate) Authority() AuthorityInfo { return describe(c.issuer) }

// AuthorityInfo is what is public of an authority.
type AuthorityInfo struct {
	Fingerprint      [sha256.Size]byte
	Created, Expires time.Time
}

// Info describes the authority.
func (a *Authority) Info() AuthorityInfo { return describe(a.cert) }

func describe(authority *x509.Certificate) AuthorityInfo {
	return AuthorityInfo{sha256.Sum256(authority.Raw), authority.NotBefore.Add(clockSkew), authority.NotAfter}
}
