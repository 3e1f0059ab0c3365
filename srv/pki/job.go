package pki

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/sshwire"
)

// JobLifetime is how long a job's certificate lasts.
const JobLifetime = 10 * time.Minute

// IngressJob is the name of the ingress.
const IngressJob = "ingress"

// A Job is what a job's certificate says: that job has a task on that node. The certificate names it as
// spiffe://CLUSTER/job/NAME, and has the subject CN=NAME, SERIALNUMBER=ID, O=UID:USER, L=NODE.
type Job struct {
	Name string
	ID   uint64
	UID  uint32 // of its owner
	User string // the owner's name in /dc/auth/users; empty if there is none
	Node dc.NodeID
	Host bool // its tasks have no sandbox, which only administrators may ask for; OU=host
	// SSH says that the job is the SSH gateway, and that UID is the user for whom it connects; OU=ssh
	SSH bool `json:",omitempty"`
	// OwnServices says that the private services of its owner take the job without an accept; OU=own-services
	OwnServices bool `json:",omitempty"`
}

const hostUnit, sshUnit, ownServicesUnit = "host", "ssh", "own-services"

// IsSSHGateway tells whether the job is the one that takes the cluster's SSH connections.
func (j Job) IsSSHGateway() bool { return j.Name == sshwire.GatewayJob && j.UID == 0 && j.Host }

// IsIngress tells whether the job is the cluster's ingress. Others may take that name, but not with these rights.
func (j Job) IsIngress() bool { return j.Name == IngressJob && j.UID == 0 && j.Host }

// Owner is the owner's name, or else the uid.
func (j Job) Owner() string {
	if j.User != "" {
		return j.User
	}
	return strconv.FormatUint(uint64(j.UID), 10)
}

// OwnedBy tells whether owner, which is a uid or the name of a user, is the job's.
func (j Job) OwnedBy(owner string) bool {
	if uid, err := strconv.ParseUint(owner, 10, 32); err == nil {
		return uint32(uid) == j.UID
	}
	return owner != "" && owner == j.User
}

// IssueJob makes a job's certificate for the key of a certificate request (PKCS 10, DER), whose other wishes are
// ignored.
func (a *Authority) IssueJob(csrDER []byte, job Job, now time.Time) (certDER []byte, err error) {
	csr, err := ParseRequest(csrDER)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: serial(),
		Subject: pkix.Name{
			CommonName: job.Name, SerialNumber: strconv.FormatUint(job.ID, 10),
			Organization: []string{fmt.Sprintf("%d:%s", job.UID, job.User)}, Locality: []string{job.Node.String()},
		},
		URIs:                  []*url.URL{jobURI(a.cluster, job.Name)},
		NotBefore:             now.Add(-clockSkew),
		NotAfter:              now.Add(JobLifetime),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
	}
	if job.Host {
		template.Subject.OrganizationalUnit = []string{hostUnit}
	} else if job.SSH {
		template.Subject.OrganizationalUnit = []string{sshUnit}
	} else if job.OwnServices {
		template.Subject.OrganizationalUnit = []string{ownServicesUnit}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, csr.PublicKey, a.key)
	return der, dc.Wrap(err, "sign certificate", job.Name)
}

func jobURI(cluster, name string) *url.URL {
	return &url.URL{Scheme: "spiffe", Host: cluster, Path: "/job/" + name}
}

// VerifyJob checks that one of the authorities has signed leaf for a job of cluster, and that it has not expired.
func VerifyJob(leaf *x509.Certificate, authorities []*x509.Certificate, cluster string, now time.Time) (Job, error) {
	signed := false
	for _, a := range authorities {
		signed = signed || leaf.CheckSignatureFrom(a) == nil
	}
	if !signed {
		return Job{}, errors.New("the certificate was not signed by the authority that this node knows")
	}
	s := leaf.Subject
	if len(leaf.URIs) != 1 || leaf.URIs[0].String() != jobURI(cluster, s.CommonName).String() ||
		len(s.Organization) != 1 || len(s.Locality) != 1 {
		return Job{}, fmt.Errorf("the certificate of %q does not name a job of this cluster", s.CommonName)
	}
	if now.After(leaf.NotAfter) {
		return Job{}, fmt.Errorf("the certificate of job %s expired at %s", s.CommonName,
			leaf.NotAfter.Format(time.RFC3339))
	}
	digits, user, _ := strings.Cut(s.Organization[0], ":")
	uid, badUID := strconv.ParseUint(digits, 10, 32)
	id, badID := strconv.ParseUint(s.SerialNumber, 10, 64)
	node, badNode := dc.ParseNodeID(s.Locality[0])
	if err := errors.Join(badUID, badID, badNode); err != nil {
		return Job{}, fmt.Errorf("the certificate of job %s: %w", s.CommonName, err)
	}
	has := func(unit string) bool { return slices.Contains(s.OrganizationalUnit, unit) }
	return Job{
		Name: s.CommonName, ID: id, UID: uint32(uid), User: user, Node: node,
		Host: has(hostUnit), SSH: has(sshUnit), OwnServices: has(ownServicesUnit),
	}, nil
}
