package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

const (
	// spreadPerNode times the number of nodes is the time over which renewals are spread when all nodes need one at
	// once, as in a rotation: 40 s with 20,000 nodes.
	spreadPerNode = 2 * time.Millisecond
	renewRetry    = 100 * time.Millisecond
	maxRenewRetry = 5 * time.Second
	// Renewal is reported as failing after this time, or after a sixth of the lifetime if that is less.
	renewalAlertAfter = 5 * time.Minute
)

var errNotNewer = errors.New("the holders of the meta group have no later certificate to give: " +
	"a majority of them must be up and agree on the time")

// certs keeps this node's certificate current. It has no timer: each heartbeat looks whether a renewal is due. See
// docs/design/security.md#renewal.
type certs struct {
	n        *Node
	lifetime time.Duration
	share    float64 // random, in [0, 1): where between a third and half of its lifetime a certificate is renewed
	inbound  *rpc.Peers
	failures prometheus.Counter
	wake     chan struct{} // holds one token when a renewal may be due
	entered  chan struct{} // holds one token when the node has entered a phase, for which meta's leader waits

	epoch   atomic.Uint64             // of the authority, as meta's leader last named it
	newer   atomic.Pointer[pki.Terms] // of a peer that may refuse this node; taken by the next attempt
	unsaved atomic.Bool               // the certificate in use is not on disk
	failing atomic.Pointer[renewalFailure]

	warned time.Time // when a failure was last logged; of the one goroutine that renews
}

type renewalFailure struct {
	since time.Time
	err   error
}

// openCerts makes handshakes follow the map and the cluster's time, and serves renewals to strangers.
func (n *Node) openCerts() {
	c := &certs{
		n: n, lifetime: cmp.Or(n.cfg.CertLifetime, pki.DefaultLifetime), share: rand.Float64(),
		inbound: &rpc.Peers{Verify: n.id.Verify}, wake: make(chan struct{}, 1), entered: make(chan struct{}, 1),
		failures: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "dc_certificate_renewal_failures_total",
			Help: "Attempts to renew the node's certificate that failed.",
		}),
	}
	n.certs, n.small.Peers = c, c.inbound
	n.id.SetRoster(pki.Roster{
		KeyHash: n.directory.keyHash, Worker: n.directory.isWorker, Now: n.clock.now,
		Outdated: func(peer pki.Terms) { c.newer.Store(&peer); chans.Wake(c.wake) },
	})
	dcpb.RegisterRenewalServer(daemonServices{n.joins, n.id.Node}, renewalServer{certs: c})
	n.metrics.registry.MustRegister(c.failures, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "dc_certificate_expiry_timestamp_seconds", Help: "When the node's certificate expires.",
	}, func() float64 { return float64(n.id.Certificate().Expires().Unix()) }))
}

// keyHash gives the recorded key of a node; empty if it is unknown.
func (d *directory) keyHash(n dc.NodeID) []byte {
	rec, _ := d.node(n)
	return rec.GetKeyHash()
}

// hasAllKeys tells whether the map has the key of every member.
func (d *directory) hasAllKeys() bool {
	return !slices.ContainsFunc(d.snapshot().Nodes, func(n *dcpb.MetaMapNode) bool {
		return !n.Removed && len(n.KeyHash) == 0
	})
}

// size gives the map's version and its number of nodes.
func (d *directory) size() (version uint64, nodes int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.version, len(d.nodes)
}

// issueTime is the time at which this node signs for others. It never goes back, and it goes on only when most holders
// of meta agree, so that one wrong clock cannot make the certificates of the others look expired.
func (n *Node) issueTime() time.Time {
	at := n.id.Certificate().Issued
	if n.clock.isAgreed() {
		if now := n.clock.now(); now.After(at) {
			return now
		}
	}
	return at
}

// report describes the certificate for a heartbeat, and starts a renewal if one is due.
func (c *certs) report() *dcpb.CertReport {
	version, _ := c.n.directory.size()
	own := c.n.id.Certificate()
	if own.KeysOnly {
		c.closeToAllButMembers() // by a map of at least that version
	}
	if c.needed() {
		chans.Wake(c.wake)
	} else if c.n.directory.fresh(mapFreshness) {
		c.failing.Store(nil)
	}
	return &dcpb.CertReport{
		Epoch: own.Epoch, ExpiresMs: own.Expires().UnixMilli(), MapVersion: version, Failure: c.failure(),
	}
}

// hear takes the epoch from the reply to a heartbeat.
func (c *certs) hear(epoch uint64) {
	if c.epoch.Store(epoch); epoch > c.n.id.Certificate().Epoch {
		chans.Wake(c.wake)
	}
}

// failure says why renewal keeps failing; empty if it does not.
func (c *certs) failure() string {
	f := c.failing.Load()
	if f == nil || time.Since(f.since) < min(renewalAlertAfter, c.lifetime/6) {
		return ""
	}
	return fmt.Sprintf("%.500v", f.err)
}

func (c *certs) needed() bool { return c.unsaved.Load() || c.replaceable() }

// replaceable tells whether the node should ask for another certificate.
func (c *certs) replaceable() bool {
	own := c.n.id.Certificate()
	return c.outdated() || c.epoch.Load() > own.Epoch || c.n.allowsFormat(dc.Format012) == nil && c.due(own.Terms)
}

// outdated tells whether a peer has shown a certificate by which it may refuse this node's.
func (c *certs) outdated() bool {
	peer := c.newer.Load()
	return peer != nil && peer.Outdates(c.n.id.Certificate().Terms)
}

func (c *certs) due(t pki.Terms) bool {
	age := time.Duration(float64(t.Lifetime) * (2 + c.share) / 6)
	return t.Lifetime != c.lifetime || c.n.clock.now().After(t.Issued.Add(age))
}

// improves tells whether a certificate should replace the one in use.
func (c *certs) improves(next *pki.Certificate) bool {
	own := c.n.id.Certificate()
	if next.Epoch != own.Epoch {
		return next.Epoch > own.Epoch
	}
	return next.Expires().After(own.Expires()) || own.Lifetime != c.lifetime && !c.due(next.Terms)
}

// run renews the certificate whenever that is needed, until ctx ends.
func (c *certs) run(ctx context.Context) {
	backoff := retry.Backoff{First: renewRetry, Max: min(maxRenewRetry, c.lifetime/6)}
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.wake:
		}
		_, nodes := c.n.directory.size()
		spread := time.Duration(nodes+1) * spreadPerNode
		if !c.needed() || !retry.Sleep(ctx, rand.N(spread)) {
			continue
		}
		err := c.renew(ctx)
		if err == nil {
			backoff.Reset()
			c.failing.Store(nil)
		} else if ctx.Err() == nil {
			c.fail(err)
		}
		retry.Sleep(ctx, backoff.Next()+spread)
	}
}

func (c *certs) fail(err error) {
	c.failures.Inc()
	f := &renewalFailure{since: time.Now(), err: err}
	if before := c.failing.Load(); before != nil {
		f.since = before.since
	}
	c.failing.Store(f)
	if c.failure() == "" {
		c.n.log.Debug("renew certificate", "err", err)
	} else if time.Since(c.warned) >= remindEvery {
		c.warned = time.Now()
		c.n.log.Warn("cannot renew this node's certificate", "expires", c.n.id.Certificate().Expires(), "err", err)
	}
}

// renew makes one attempt. A node in contact with meta's leader asks one holder of meta. Any other may have missed a
// rotation or a removal, so it compares the answers of several nodes.
func (c *certs) renew(ctx context.Context) error {
	own, outdated := c.n.id.Certificate(), c.outdated()
	if c.unsaved.Load() {
		if err := c.save(own); !c.replaceable() {
			return err
		}
	}
	c.newer.Store(nil)
	csr, err := c.n.id.Request()
	if err != nil {
		return err
	}
	req := &dcpb.CertSignRequest{
		Node: uint64(own.Node), Csr: csr, LifetimeMs: c.lifetime.Milliseconds(),
		MinEpoch: max(own.Epoch, c.epoch.Load()),
	}
	var next *pki.Certificate
	inContact := c.n.directory.fresh(mapFreshness)
	if inContact {
		next, err = c.askHolder(ctx, req)
	}
	if !inContact || err != nil && outdated {
		next, err = c.poll(ctx, req)
	}
	if err != nil {
		return err
	}
	return c.use(next)
}

// askHolder gets a certificate over the ordinary connections.
func (c *certs) askHolder(ctx context.Context, req *dcpb.CertSignRequest) (*pki.Certificate, error) {
	if len(c.n.directory.keyHash(c.n.id.Node)) == 0 {
		record := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			_, err := dcpb.NewAuthorityClient(cc).RecordKey(ctx, &dcpb.CertRecordKeyRequest{Header: h, Csr: req.Csr})
			return err
		}
		if err := c.n.client.Mutate(ctx, dc.MetaGroup, record); err != nil {
			return nil, err
		}
	}
	next, err := c.accept(c.sign(ctx, req))
	if err == nil && next.KeysOnly && !c.n.directory.hasAllKeys() {
		// This node would refuse a member, perhaps the only one that could send it the later map.
		return nil, errors.New("this node's cluster map does not have the keys of all members yet")
	}
	return next, err
}

// use puts a certificate into service even if it cannot be saved: a full disk must not lock the node out.
func (c *certs) use(next *pki.Certificate) error {
	before := c.n.id.Certificate()
	c.n.id.Use(next)
	if next.Epoch > before.Epoch {
		defer chans.Wake(c.entered)
		firstPhase := !before.KeysOnly && next.Authority().Fingerprint == before.Authority().Fingerprint
		if firstPhase || next.Epoch == before.Epoch+1 {
			c.closeToAllButMembers()
		} else {
			// This node has missed a phase, so its map may still have removed nodes as members.
			c.inbound.Close(func(tls.ConnectionState) bool { return true })
			c.n.conns.prune(func(dc.NodeID) bool { return true })
		}
	}
	c.n.log.Info("certificate renewed", "expires", next.Expires(), "epoch", next.Epoch)
	return c.save(next)
}

func (c *certs) save(cert *pki.Certificate) error {
	err := cert.Save(c.n.cfg.Dir)
	c.unsaved.Store(err != nil)
	return err
}

// closeToAllButMembers ends the connections that only the authority vouches for. Those whose peer has proved to have a
// member's recorded key stay, with their requests: that peer would get a new certificate anyway.
func (c *certs) closeToAllButMembers() {
	d := c.n.directory
	c.inbound.Close(func(state tls.ConnectionState) bool {
		peer, recorded := c.n.id.Recorded(state)
		return !recorded || d.removed(peer)
	})
	c.n.conns.prune(func(peer dc.NodeID) bool { return len(d.keyHash(peer)) == 0 || d.removed(peer) })
}

// catchUp renews the certificate of a starting node whose peers have refused it, and tells whether it is worth greeting
// them again. They must get the chance to recognise an old copy before it opens its replicas.
func (c *certs) catchUp(ctx context.Context) bool {
	if !c.outdated() {
		return false
	}
	before := c.n.id.Certificate()
	err := c.renew(ctx)
	if errors.Is(err, ErrRemoved) {
		return false // the node ends
	} else if err != nil {
		c.fail(err)
	}
	if c.n.id.Certificate() == before {
		c.n.log.Warn("this node's certificate is out of date, and no node has renewed it yet; if this lasts, restart "+
			"it with `dcd run --peer HOST:PORT`, naming a node that was a member when it last ran", "err", err)
		return false
	}
	c.n.conns.prune(func(dc.NodeID) bool { return true }) // they would pause before they dial again
	return true
}
