package main

import (
	"cmp"
	"context"
	"crypto/ecdsa"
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
	"strings"
	"sync"
	"sync/atomic"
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
	// renewalsEvery is how often a node looks whether `dcctl ingress renew` has been run.
	renewalsEvery = 5 * time.Second
)

// A keyDir is a [keydir.Dir]. Tests have one that needs no cluster.
type keyDir interface {
	Path(names ...string) string
	Create(below ...string) error
	Read(names ...string) ([]byte, error)
	Write(path string, content []byte, mode fs.FileMode, publish func(from, to string) error) error
	Seal(value []byte) ([]byte, error)
	Unseal(sealed []byte) ([]byte, error)
}

// An issuer keeps a certificate from ACME for each host without a secret. All nodes share its files.
type issuer struct {
	options
	log       *slog.Logger
	send      func(update)
	client    *http.Client
	dir       keyDir
	server    string // the directory in dir for this ACME server
	orders    chan struct{}
	requested atomic.Pointer[chan struct{}] // closed and replaced when a renewal has been requested

	account    *ecdsa.PrivateKey // set before hasAccount is closed
	hasAccount chan struct{}
	hosts      map[string]context.CancelFunc // nil until the first routes; only follow uses it
}

func acmeCertificate(host string) string { return "acme/" + host }

func newIssuer(o options, log *slog.Logger, send func(update)) (*issuer, error) {
	transport, err := acmeTransport(o.acmeCA)
	is := &issuer{
		options: o, log: log, send: send, client: &http.Client{Transport: transport},
		dir: keydir.Dir{Mount: o.mount, Name: keydir.Ingress}, server: keydir.ACMEServer(o.acme),
		orders: make(chan struct{}, maxOrders), hasAccount: make(chan struct{}),
	}
	is.requested.Store(new(make(chan struct{})))
	return is, err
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
		go is.watchRenewals(context.Background())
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
	if err := is.dir.Create(path.Join(is.server, keydir.ACMEHosts), path.Join(is.server, "locks")); err != nil {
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

// watchRenewals wakes all keepers when a renewal has been requested.
func (is *issuer) watchRenewals(ctx context.Context) {
	for seen := (time.Time{}); retry.Sleep(ctx, renewalsEvery); {
		if info, err := os.Stat(is.dir.Path(keydir.ACMERenewals)); err == nil && !info.ModTime().Equal(seen) {
			seen = info.ModTime()
			close(*is.requested.Swap(new(make(chan struct{}))))
		}
	}
}

// register finds the account or makes it. A binding is sent only for a new one, since it may be valid only once.
func (is *issuer) register(ctx context.Context, client *acme.Client) error {
	found, err := client.GetReg(ctx, "")
	if err == nil {
		client.KID = acme.KeyID(found.URI)
		return nil
	} else if refusal, ok := errors.AsType[*acme.Error](err); ok && retryAfter(refusal.Header) > 0 {
		return err
	}
	account := &acme.Account{}
	if is.acmeEmail != "" {
		account.Contact = []string{"mailto:" + is.acmeEmail}
	}
	if account.ExternalAccountBinding, err = is.readBinding(); err != nil {
		return fmt.Errorf("the account binding: %w", err)
	}
	_, err = client.Register(ctx, account, acme.AcceptTOS)
	if err == nil || errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil
	}
	if refusal, ok := errors.AsType[*acme.Error](err); ok && strings.HasSuffix(refusal.ProblemType, "AccountRequired") {
		return fmt.Errorf("%w; start the ingress with --acme-eab-id and --acme-eab-key", err)
	}
	return err
}

// readBinding returns nil if there is none.
func (is *issuer) readBinding() (*acme.ExternalAccountBinding, error) {
	text, err := is.dir.Read(is.server, keydir.ACMEBindingFile)
	if err == nil {
		text, err = is.dir.Unseal(text)
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, keydir.ErrLost) {
		return nil, nil
	}
	var binding keydir.ACMEBinding
	err = cmp.Or(err, json.Unmarshal(text, &binding))
	return &acme.ExternalAccountBinding{KID: binding.ID, Key: binding.Key}, err
}

// order returns a record without its key, which is due after two thirds of the certificate's life.
func (is *issuer) order(ctx context.Context, host string, key *ecdsa.PrivateKey) (r record, _ error) {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	client := &acme.Client{
		Key: is.account, DirectoryURL: is.acme, HTTPClient: is.client, RetryBackoff: requestBackoff,
		UserAgent: "dc-ingress/" + version,
	}
	if err := is.register(ctx, client); err != nil {
		return r, fmt.Errorf("register: %w", err)
	}
	chain, err := order(ctx, client, host, key)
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
