package main

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path"
	"sync"
	"time"

	"golang.org/x/crypto/acme"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/proxy"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/keydir"
	"missingos/srv/dc/retry"
)

const (
	maxOrders    = 4 // that a node has under way
	orderTimeout = 3 * time.Minute
	// loadTimeout is how long a new task waits for the stored certificates before it serves without them.
	loadTimeout = 10 * time.Second
	// lookEvery is how often a node looks for the result of another's order.
	lookEvery = time.Second
	// minOrderPause lies between two orders for a host, however short its certificate's life is.
	minOrderPause = 10 * time.Second
)

// orderBackoff stays below the five failures an hour that Let's Encrypt allows for a host.
var orderBackoff = retry.Backoff{First: minOrderPause, Max: time.Hour, Factor: 6}

// An issuer keeps a certificate from ACME for each host without a secret. All nodes share its files.
type issuer struct {
	options
	log       *slog.Logger
	send      func(update)
	transport *http.Transport
	dir       keydir.Dir
	server    string // the directory in dir for this ACME server
	orders    chan struct{}

	account    *ecdsa.PrivateKey // set before hasAccount is closed
	hasAccount chan struct{}
	hosts      map[string]context.CancelFunc // nil until the first routes; only follow uses it
}

// A record is the file of a host.
type record struct {
	Chain     []byte // PEM
	SealedKey []byte
	Next      time.Time     // when to order
	Problem   string        // of the last order, if that has failed
	Pause     time.Duration // after it
}

func acmeCertificate(host string) string { return "acme/" + host }

func newIssuer(o options, log *slog.Logger, send func(update)) (*issuer, error) {
	transport, err := acmeTransport(o.acmeCA)
	digest := sha256.Sum256([]byte(o.acme))
	return &issuer{
		options: o, log: log, send: send, transport: transport, dir: keydir.Dir{Mount: o.mount, Name: keydir.Ingress},
		server: fmt.Sprintf("%x", digest[:8]), orders: make(chan struct{}, maxOrders), hasAccount: make(chan struct{}),
	}, err
}

// follow begins and ends the care of hosts. The first call waits until the stored certificates have been sent.
func (is *issuer) follow(routes []proxy.Route) {
	hasSecret := map[string]bool{}
	for _, r := range routes {
		hasSecret[r.Host] = hasSecret[r.Host] || r.Certificate != ""
	}
	var loading sync.WaitGroup
	first := is.hosts == nil
	if first {
		is.hosts = map[string]context.CancelFunc{}
		loading.Go(is.awaitAccount)
	}
	for host, cancel := range is.hosts {
		if secret, routed := hasSecret[host]; secret || !routed {
			cancel()
			delete(is.hosts, host)
			is.send(update{Update: proxy.Update{Certificate: &proxy.Certificate{Name: acmeCertificate(host)}}})
		}
	}
	for host, secret := range hasSecret {
		if !secret && is.hosts[host] == nil {
			ctx, cancel := context.WithCancel(context.Background())
			is.hosts[host] = cancel
			loading.Add(1)
			go is.keep(ctx, host, sync.OnceFunc(loading.Done))
		}
	}
	if first {
		ctx, cancel := context.WithTimeout(context.Background(), loadTimeout)
		defer cancel()
		_, _ = chans.Await(ctx, 0, func() error { loading.Wait(); return nil })
	}
}

func (is *issuer) awaitAccount() {
	for backoff := (retry.Backoff{First: lookEvery, Max: time.Minute}); ; backoff.Wait(context.Background()) {
		key, err := is.loadAccount()
		if err != nil {
			is.log.Warn("cannot read the ACME account", "err", err)
			continue
		}
		thumbprint, _ := acme.JWKThumbprint(key.Public()) // it knows this kind of key
		is.send(update{Thumbprint: thumbprint})
		is.account = key
		close(is.hasAccount)
		return
	}
}

// loadAccount makes the key if there is none, or none that can still be decrypted.
func (is *issuer) loadAccount() (*ecdsa.PrivateKey, error) {
	if err := is.dir.Create(path.Join(is.server, "hosts"), path.Join(is.server, "locks")); err != nil {
		return nil, err
	}
	read := func() (*ecdsa.PrivateKey, error) {
		sealed, err := is.dir.Read(is.server, "account")
		if err != nil {
			return nil, err
		}
		der, err := is.dir.Unseal(sealed)
		if err != nil {
			return nil, err
		}
		return x509.ParseECPrivateKey(der)
	}
	missing := func(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, keydir.ErrLost) }
	if key, err := read(); !missing(err) {
		return key, err
	}
	lock, err := is.lock(".account", 0)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	if key, err := read(); !missing(err) {
		return key, err
	}
	key, sealed, err := is.newSealedKey()
	if err != nil {
		return nil, err
	}
	return key, is.dir.Write(is.dir.Path(is.server, "account"), sealed, 0o600, os.Rename)
}

func (is *issuer) newSealedKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := newKey()
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	sealed, err := is.dir.Seal(der)
	return key, sealed, err
}

// lock takes a lock of the whole cluster, until the file is closed.
func (is *issuer) lock(name string, flags int) (*os.File, error) {
	f, err := os.OpenFile(is.dir.Path(is.server, "locks", name), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|flags)
	}
	if err != nil {
		f.Close()
	}
	return f, err
}

// keep sends a host's certificate whenever its file has changed, and orders when that says so. It calls loaded when it
// has first read the file.
func (is *issuer) keep(ctx context.Context, host string, loaded func()) {
	defer loaded()
	select {
	case <-is.hasAccount:
	case <-ctx.Done():
	}
	failing := retry.Backoff{First: lookEvery, Max: time.Minute}
	for sent := ""; ctx.Err() == nil; {
		r, c, err := is.read(host)
		if now := string(c.PEM) + c.Problem; err == nil && now != sent && ctx.Err() == nil {
			sent = now
			is.send(update{Update: proxy.Update{Certificate: &c}})
		}
		if loaded(); err == nil && !time.Now().Before(r.Next) {
			err = is.renew(ctx, host)
		}
		switch {
		case err == nil: // the limit is for a clock that is set meanwhile
			failing.Reset()
			retry.Sleep(ctx, min(time.Until(r.Next), time.Hour))
		case err == unix.EWOULDBLOCK:
			retry.Sleep(ctx, lookEvery)
		case ctx.Err() == nil:
			is.log.Warn("cannot keep a certificate", "host", host, "err", err)
			failing.Wait(ctx)
		}
	}
}

// read returns an empty record for a host that has no usable one.
func (is *issuer) read(host string) (r record, c proxy.Certificate, _ error) {
	c.Name = acmeCertificate(host)
	text, err := is.dir.Read(is.server, "hosts", host)
	if errors.Is(err, fs.ErrNotExist) || err == nil && json.Unmarshal(text, &r) != nil {
		return record{}, c, nil
	} else if c.Problem = r.Problem; err != nil || r.SealedKey == nil {
		return r, c, err
	}
	key, err := is.dir.Unseal(r.SealedKey)
	if errors.Is(err, keydir.ErrLost) {
		return record{}, c, nil
	}
	c.PEM = append(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: key}), r.Chain...)
	return r, c, err
}

// renew orders a certificate and records the outcome. It returns EWOULDBLOCK if another node is doing that.
func (is *issuer) renew(ctx context.Context, host string) error {
	is.orders <- struct{}{}
	defer func() { <-is.orders }()
	lock, err := is.lock(host, unix.LOCK_NB)
	if err != nil {
		return err
	}
	defer lock.Close()
	r, _, err := is.read(host)
	if err != nil || time.Now().Before(r.Next) {
		return err
	}
	key, sealed, err := is.newSealedKey()
	if err != nil {
		return err
	}
	if fresh, err := is.order(ctx, host, key); ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		r.Problem, r.Pause = err.Error(), orderBackoff.After(r.Pause)
		r.Next = time.Now().Add(r.Pause)
		is.log.Warn("cannot get a certificate", "host", host, "retry", r.Pause, "err", err)
	} else {
		r = fresh
		r.SealedKey = sealed
		is.log.Info("got a certificate", "host", host, "renew", r.Next.UTC().Format(time.RFC3339))
	}
	text, err := json.Marshal(r)
	return cmp.Or(err, is.dir.Write(is.dir.Path(is.server, "hosts", host), text, 0o600, os.Rename))
}

// order returns a record without its key, which is due after two thirds of the certificate's life.
func (is *issuer) order(ctx context.Context, host string, key *ecdsa.PrivateKey) (r record, _ error) {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	client := &acme.Client{
		Key: is.account, DirectoryURL: is.acme, HTTPClient: &http.Client{Transport: is.transport},
		UserAgent: "dc-ingress/" + version,
	}
	chain, err := order(ctx, client, is.acmeEmail, host, key)
	if err != nil {
		return r, err
	}
	leaf, err := x509.ParseCertificate(chain[0]) // the library refuses an empty chain
	if err != nil {
		return r, err
	} else if !key.PublicKey.Equal(leaf.PublicKey) {
		return r, errors.New("the certificate is for another key")
	}
	for _, der := range chain {
		r.Chain = append(r.Chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	left := time.Until(leaf.NotAfter) - leaf.NotAfter.Sub(leaf.NotBefore)/3
	r.Next = time.Now().Add(max(left, minOrderPause))
	return r, nil
}
