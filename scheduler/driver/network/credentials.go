package network

import (
	"context"
	"crypto/ed25519"
	"maps"
	"sync"
	"time"

	"missingos/scheduler/driver/proxy"
	"missingos/srv/dc/chans"
	"missingos/srv/pki"
)

// renewAfter leaves two thirds of a certificate's life for an outage of the meta group.
const renewAfter = pki.JobLifetime / 3

// credentials are the keys and certificates of this node's jobs. The tasks of a job share them, so an array does not
// ask for one each.
type credentials struct {
	cfg Config

	mu   sync.Mutex
	jobs map[uint64]*credential
}

// A credential is one request for a certificate. Its other fields are set before done is closed.
type credential struct {
	renewAt time.Time
	renewed <-chan struct{} // see Config.Renewed
	done    chan struct{}

	proxy.Credential
	err error
}

// get gives a credential that is not due for renewal.
func (all *credentials) get(ctx context.Context, job uint64) (*credential, error) {
	all.mu.Lock()
	c := all.jobs[job]
	mine := c == nil || c.due()
	if mine {
		maps.DeleteFunc(all.jobs, func(_ uint64, c *credential) bool { return c.due() })
		c = &credential{renewAt: time.Now().Add(renewAfter), renewed: all.cfg.Renewed(), done: make(chan struct{})}
		all.jobs[job] = c
	}
	all.mu.Unlock()
	if mine {
		c.err = all.request(ctx, job, &c.Credential)
		close(c.done)
	}
	select {
	case <-c.done:
		return c, c.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (all *credentials) request(ctx context.Context, job uint64, into *proxy.Credential) error {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return err
	}
	csr, err := pki.NewRequest(key)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	into.Certificate, into.Authorities, err = all.cfg.Sign(ctx, job, csr)
	into.Seed, into.ClockOffset = key.Seed(), all.cfg.ClockOffset()
	return err
}

func (c *credential) due() bool {
	return chans.Closed(c.done) && c.err != nil || chans.Closed(c.renewed) || !time.Now().Before(c.renewAt)
}

func (c *credential) awaitRenewal(ctx context.Context) {
	select {
	case <-time.After(time.Until(c.renewAt)):
	case <-c.renewed:
	case <-ctx.Done():
	}
}
