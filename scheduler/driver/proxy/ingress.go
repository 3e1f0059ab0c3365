package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/pki"
)

// The ingress is a job, but the daemon attends to it as to a proxy (docs/design/ingress.md). On each connection the
// daemon first sends the listeners that it has kept, and the ingress answers with those that it uses. Updates follow.

// IngressSocket is the socket in its working directory on which the ingress listens for the daemon.
const IngressSocket = "ingress"

// Routes are all routes of the cluster.
type Routes struct{ All []Route }

// A Route leads from a host and a path to the healthy tasks of a job.
type Route struct {
	Host, Path  string
	Job         string
	JobID       uint64
	Certificate string // the Name of the host's, if a spec names a secret
	Endpoints   []Endpoint
	Timeout     time.Duration `json:",omitempty"` // for a task to begin its answer; 0 for the default
}

// A Certificate is a key and its chain. One that has only a name is no longer needed.
type Certificate struct {
	Name    string
	PEM     []byte `json:",omitempty"`
	Problem string `json:",omitempty"` // why there is none, or no new one
}

// maxListeners bounds the descriptors of one message.
const maxListeners = 8

// SendListeners sends copies of descriptors, which may be none.
func SendListeners(c *net.UnixConn, fds []int) error {
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	_, _, err := c.WriteMsgUnix([]byte{0}, rights, nil)
	return err
}

// ReceiveListeners reads what SendListeners has sent. The caller must close the descriptors.
func ReceiveListeners(c *net.UnixConn) ([]int, error) {
	rights := make([]byte, unix.CmsgSpace(4*maxListeners))
	_, n, _, _, err := c.ReadMsgUnix(make([]byte, 1), rights)
	if err != nil {
		return nil, err
	}
	messages, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(messages) == 0 {
		return nil, err
	}
	return unix.ParseUnixRights(&messages[0])
}

// A Client connects to private tasks as the job of a credential.
type Client struct{ id *identity }

// NewClient parses a credential.
func NewClient(c *Credential) (*Client, error) {
	leaf, err := x509.ParseCertificate(c.Certificate)
	if err != nil {
		return nil, err
	} else if len(leaf.URIs) == 0 {
		return nil, errors.New("the certificate names no job")
	}
	id, err := parseCredential(leaf.URIs[0].Host, c)
	return &Client{id}, err
}

// Handshake returns when the proxy at the other end of c has shown that it is the job's, and has reached its task.
func (client *Client) Handshake(c net.Conn, job uint64, timeout time.Duration) (net.Conn, error) {
	secure := client.secure(c, job)
	_ = c.SetDeadline(time.Now().Add(timeout))
	defer c.SetDeadline(time.Time{})
	return secure, readStatus(secure)
}

func (client *Client) secure(c net.Conn, job uint64) *tls.Conn {
	return tls.Client(transport{c}, client.id.config(func(peer pki.Job) error {
		if peer.ID != job {
			return fmt.Errorf("job %s answers there", peer.Name)
		}
		return nil
	}))
}
