package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"time"

	"golang.org/x/crypto/acme"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/proxy"
	"missingos/srv/dc/keydir"
	"missingos/srv/dc/retry"
)

const (
	// minOrderPause lies between two orders for a host, however short its certificate's life is.
	minOrderPause = 10 * time.Second
	// maxRetryAfter is the longest pause that a server can ask for. Let's Encrypt counts by the week.
	maxRetryAfter = 7 * 24 * time.Hour
)

// orderBackoff stays within the five failures an hour that Let's Encrypt allows for a host, and ends at the one a day
// that it asks for.
var orderBackoff = retry.Backoff{First: minOrderPause, Max: 24 * time.Hour, Factor: 6}

// A record is the file of a host.
type record struct {
	keydir.ACMEOutcome
	Chain     []byte // PEM
	SealedKey []byte
	Next      time.Time     // when to order
	Pause     time.Duration // after the last order, if that has failed
	Ask       time.Time     // when to ask for renewal information
}

// leaf returns nil if there is no certificate.
func (r *record) leaf() (leaf *x509.Certificate) {
	if block, _ := pem.Decode(r.Chain); block != nil {
		leaf, _ = x509.ParseCertificate(block.Bytes)
	}
	return leaf
}

// due is when to talk to the server next. Renewal information must not shorten the pause after a failure.
func (r *record) due() time.Time {
	if r.Problem == "" && r.Ask.Before(r.Next) {
		return r.Ask
	}
	return r.Next
}

// A keeper looks after the certificate of one host on one node.
type keeper struct {
	*issuer
	host string

	record
	stored  []byte   // the host's file, as it was last read or written
	unsaved bool     // the record is newer than that
	held    *os.File // the host's lock; it is kept while the record is unsaved, so that no other node orders
	renewal string   // the host's text in keydir.ACMERenewals
	sent    proxy.Certificate
}

// keep sends a host's certificate whenever it has changed, and orders when its file says so. It calls loaded when it
// has first read the file.
func (is *issuer) keep(ctx context.Context, host string, loaded func()) {
	defer loaded()
	k := &keeper{issuer: is, host: host}
	defer k.unlock()
	k.awaitAccountKey(ctx)
	failing := retry.Backoff{First: lookEvery, Max: time.Minute}
	for first := true; ctx.Err() == nil; first = false {
		requested := *is.requested.Load()
		err := k.load()
		if first { // an order may take minutes
			_ = k.publish(ctx, err)
			loaded()
		}
		if err == nil {
			err = k.update(ctx)
		}
		pause := min(time.Until(k.due()), time.Hour) // the limit is for a clock that is set meanwhile
		if err == unix.EWOULDBLOCK {
			err, pause = nil, lookEvery
		}
		if err = cmp.Or(k.publish(ctx, err), err); err == nil {
			failing.Reset()
		} else if ctx.Err() == nil {
			is.log.Warn("cannot keep a certificate", "host", host, "err", err)
			pause = failing.Next()
		}
		select {
		case <-time.After(pause):
		case <-requested:
		case <-ctx.Done():
		}
	}
}

func (k *keeper) awaitAccountKey(ctx context.Context) {
	for late := time.After(time.Minute); ; {
		select {
		case <-late:
			_ = k.publish(ctx, errors.New("cannot read or make the key of the ACME account; see the log"))
		case <-k.hasAccount:
			return
		case <-ctx.Done():
			return
		}
	}
}

// load reads the host's files. One that is not usable counts as an empty record.
func (k *keeper) load() error {
	renewal, err := k.dir.Read(keydir.ACMERenewals, k.host)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	k.renewal = string(renewal)
	text, err := k.dir.Read(k.server, keydir.ACMEHosts, k.host)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	} else if bytes.Equal(text, k.stored) {
		return nil
	}
	var r record
	if json.Unmarshal(text, &r) != nil {
		r = record{}
	}
	if r.SealedKey != nil {
		if _, err := k.dir.Unseal(r.SealedKey); errors.Is(err, keydir.ErrLost) {
			r = record{}
		} else if err != nil {
			return err
		}
	}
	// If this node has lost the lock, another may have written. Its failure must not replace an unsaved certificate.
	k.stored = text
	if !k.unsaved || k.Problem != "" || r.Problem == "" {
		k.record, k.unsaved = r, false
	}
	return nil
}

func (k *keeper) mustOrder() bool {
	return !time.Now().Before(k.Next) || k.renewal != "" && k.renewal != k.Renewal
}

func (k *keeper) isDue() bool { return k.mustOrder() || !time.Now().Before(k.due()) }

// update does what is due, and stores the outcome. It returns EWOULDBLOCK if another node is doing that.
func (k *keeper) update(ctx context.Context) error {
	defer func() {
		if !k.unsaved {
			k.unlock()
		}
	}()
	if k.isDue() {
		if err := k.callServer(ctx); err != nil {
			return err
		}
	}
	if !k.unsaved {
		return nil
	}
	text, err := json.Marshal(k.record)
	if err == nil {
		err = k.dir.Write(k.dir.Path(k.server, keydir.ACMEHosts, k.host), text, 0o600, os.Rename)
	}
	if named, ok := errors.AsType[*fs.PathError](err); ok {
		err = named.Err // the temporary name differs each time
	}
	if err != nil {
		return fmt.Errorf("cannot store the certificate in /dc/%s: %w", keydir.Ingress, err)
	}
	k.stored, k.unsaved = text, false
	return nil
}

func (k *keeper) callServer(ctx context.Context) error {
	k.orders <- struct{}{}
	defer func() { <-k.orders }()
	if k.held == nil {
		held, err := k.lock(k.host, unix.LOCK_NB)
		if err != nil {
			return err
		}
		k.held = held
	}
	if err := k.load(); err != nil || !k.isDue() {
		return err
	}
	if k.mustOrder() {
		return k.renew(ctx)
	}
	k.askWhenToRenew(ctx)
	return nil
}

func (k *keeper) unlock() {
	if k.held != nil {
		k.held.Close()
		k.held = nil
	}
}

// renew orders a certificate. The server's refusal goes into the record, and is no error.
func (k *keeper) renew(ctx context.Context) error {
	key, sealed, err := k.newSealedKey()
	if err != nil {
		return err
	}
	switch fresh, err := k.order(ctx, k.host, key); {
	case err == nil:
		k.record = fresh
		k.SealedKey, k.Ask = sealed, time.Now().Add(askEvery)
		k.log.Info("got a certificate", "host", k.host, "renew", k.Next.UTC().Format(time.RFC3339))
	case ctx.Err() != nil:
		return ctx.Err()
	default:
		k.Problem, k.Pause = err.Error(), orderBackoff.After(k.Pause)
		pause := k.Pause
		if leaf := k.leaf(); leaf != nil && time.Now().Before(leaf.NotAfter) { // it may last only for a day
			pause = min(pause, max(time.Until(leaf.NotAfter)/2, time.Hour))
		}
		if refusal, ok := errors.AsType[*acme.Error](err); ok {
			pause = max(pause, min(retryAfter(refusal.Header), maxRetryAfter))
		}
		k.Next = time.Now().Add(pause)
		k.log.Warn("cannot get a certificate", "host", k.host, "retry", pause, "err", err)
	}
	k.Renewal, k.unsaved = k.renewal, true
	return nil
}

// askWhenToRenew moves the next order into the server's window, if that ends earlier.
func (k *keeper) askWhenToRenew(ctx context.Context) {
	info, err := k.renewalInfo(ctx, k.leaf())
	k.Ask, k.unsaved = time.Now().Add(info.askAfter), true
	if w := info.SuggestedWindow; err != nil {
		k.log.Warn("cannot get renewal information", "host", k.host, "err", err)
	} else if w.End.After(w.Start) && k.Next.After(w.End) {
		k.Next = w.Start.Add(rand.N(w.End.Sub(w.Start)))
		k.log.Info("the server asks for an earlier renewal", "host", k.host, "why", info.ExplanationURL,
			"renew", k.Next.UTC().Format(time.RFC3339))
	}
}

// publish sends the certificate and its problem to the server process, if they have changed.
func (k *keeper) publish(ctx context.Context, failure error) (err error) {
	c := proxy.Certificate{Name: acmeCertificate(k.host), Problem: k.Problem, PEM: k.sent.PEM}
	if !bytes.HasSuffix(c.PEM, k.Chain) {
		var key []byte
		if key, err = k.dir.Unseal(k.SealedKey); err == nil {
			c.PEM = append(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: key}), k.Chain...)
		}
	}
	if failure = cmp.Or(failure, err); failure != nil {
		c.Problem = cmp.Or(c.Problem, failure.Error())
	}
	if ctx.Err() == nil && (c.Problem != k.sent.Problem || !bytes.Equal(c.PEM, k.sent.PEM)) {
		k.sent = c
		k.send(update{Update: proxy.Update{Certificate: &c}})
	}
	return err
}
