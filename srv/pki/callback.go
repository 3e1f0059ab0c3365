package pki

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"sync"
	"time"

	"missingos/srv/dc"
)

// A call back is a TLS handshake in which a joining node proves that the key of its certificate request is at the
// address that it has named. Nothing else is sent.

const (
	answerTimeout = 5 * time.Second
	answerers     = 8 // call backs that are answered at a time
)

var errOtherKey = errors.New("another machine or program answers there")

// AnswerCallBacks serves call backs on lis until stop is called, which closes lis.
func AnswerCallBacks(lis net.Listener, key ed25519.PrivateKey) (stop func(), err error) {
	template := &x509.Certificate{SerialNumber: serial()}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, dc.Wrap(err, "make certificate", "")
	}
	settings := &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
	}
	ctx, cancel := context.WithCancel(context.Background())
	var answering sync.WaitGroup
	for range answerers {
		answering.Go(func() {
			for conn, err := lis.Accept(); err == nil; conn, err = lis.Accept() {
				_ = conn.SetDeadline(time.Now().Add(answerTimeout))
				_ = tls.Server(conn, settings).HandshakeContext(ctx) // the caller reports a failure
				_ = conn.Close()
			}
		})
	}
	return func() { cancel(); _ = lis.Close(); answering.Wait() }, nil
}

// CallBack checks that the node whose request has this [KeyHash] answers at address. The error does not repeat what
// another program has sent.
func CallBack(ctx context.Context, address string, keyHash []byte) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	secured := tls.Client(conn, &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // the handshake proves that the peer has the key, which is compared below
	})
	if err := secured.HandshakeContext(ctx); ctx.Err() != nil && err != nil {
		return errors.New("the connection was accepted, but got no answer")
	} else if err != nil {
		return errOtherKey
	}
	found := sha256.Sum256(secured.ConnectionState().PeerCertificates[0].RawSubjectPublicKeyInfo)
	if !bytes.Equal(found[:], keyHash) {
		return errOtherKey
	}
	return nil
}
