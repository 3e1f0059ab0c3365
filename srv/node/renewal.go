package node

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

const (
	signTimeout = 1500 * time.Millisecond // for one holder of meta
	pollTimeout = 4 * time.Second
	// maxPolled is how many holders of meta, and how many other nodes, a node without contact asks in one attempt.
	maxPolled = 3
)

// firstCertificate signs the key of a cluster's first node, and gives the hash to record for it. Release 0.11 records
// none and cannot renew, so neither does a cluster that is not finalized.
func firstCertificate(
	ca *pki.Authority, key ed25519.PrivateKey, node dc.NodeID, finalized bool,
) (cert, keyHash []byte, err error) {
	der, err := pki.NewRequest(key)
	if err != nil {
		return nil, nil, err
	}
	if !finalized {
		cert, err = ca.Sign(der, node)
		return cert, nil, err
	}
	csr, err := pki.ParseRequest(der)
	if err != nil {
		return nil, nil, err
	}
	cert, err = ca.Issue(der, pki.Terms{Node: node, Issued: time.Now(), Lifetime: pki.DefaultLifetime})
	return cert, pki.KeyHash(csr), err
}

// renewalServer passes on the requests of nodes whose certificates are refused. It need not know who asks: a
// certificate is of use only to whoever has its key.
type renewalServer struct {
	dcpb.UnimplementedRenewalServer
	certs *certs
}

func (s renewalServer) Renew(ctx context.Context, req *dcpb.CertSignRequest) (*dcpb.CertSignReply, error) {
	if _, err := pki.ParseRequest(req.Csr); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	return s.certs.sign(ctx, req)
}

// sign asks this node's replica of meta, and then the other holders in random order.
func (c *certs) sign(ctx context.Context, req *dcpb.CertSignRequest) (reply *dcpb.CertSignReply, err error) {
	self := c.n.id.Node
	holders := slices.DeleteFunc(c.n.directory.Replicas(dc.MetaGroup), func(n dc.NodeID) bool { return n == self })
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewAuthorityClient(cc).Sign(ctx, &dcpb.CertSignRequest{
			Header: h, Node: req.Node, Csr: req.Csr, LifetimeMs: req.LifetimeMs,
			MinEpoch: max(req.MinEpoch, c.n.id.Certificate().Epoch),
		})
		return err
	}
	for _, holder := range append([]dc.NodeID{self}, sample(holders, len(holders))...) {
		attempt, cancel := context.WithTimeout(ctx, signTimeout)
		err = c.n.client.OnNode(attempt, holder, call)
		cancel()
		if err == nil || errors.Is(err, dc.Denied) || errors.Is(err, dc.Invalid) {
			return reply, err
		}
	}
	return nil, dc.Errorf(dc.Unavailable, "", "", "no holder of the meta group has signed: %w", err)
}

// sample shuffles all, and gives at most n of them.
func sample[T any](all []T, n int) []T {
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:min(n, len(all))]
}

// accept gives the certificate of a reply, if it should replace the one in use.
func (c *certs) accept(reply *dcpb.CertSignReply, err error) (*pki.Certificate, error) {
	if err != nil {
		return nil, err
	}
	if reply.Removed {
		return nil, ErrRemoved
	}
	next, err := c.n.id.ParseCertificate(reply.Certificate, reply.CaCertificate)
	if err == nil && !c.improves(next) {
		return nil, errNotNewer
	}
	return next, err
}

// An offer is one node's answer to a poll.
type offer struct {
	from     dc.NodeID
	recorded bool // it has proved to have the key that the map records for it
	cert     *pki.Certificate
	err      error
}

// poll asks several nodes for a certificate, over connections that need none.
func (c *certs) poll(ctx context.Context, req *dcpb.CertSignRequest) (*pki.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	addresses := c.pollAddresses()
	offers := make([]offer, len(addresses))
	var asking sync.WaitGroup
	for i, address := range addresses {
		asking.Go(func() { offers[i] = c.askAnonymously(ctx, address, req) })
	}
	own := offer{from: c.n.id.Node, recorded: true}
	own.cert, own.err = c.accept(c.sign(ctx, req))
	asking.Wait()
	next, err := choose(c.n.id.Certificate(), append(offers, own))
	if errors.Is(err, ErrRemoved) {
		c.n.end(c.n.recordRemoval())
	}
	return next, err
}

// pollAddresses gives some addresses from the map, and those of --peer, since all in the map may be out of date.
func (c *certs) pollAddresses() []string {
	d := c.n.directory
	holds := d.Replicas(dc.MetaGroup)
	var holders, others []string
	for _, rec := range d.snapshot().Nodes {
		id := dc.NodeID(rec.Id)
		switch address, err := d.address(id); {
		case err != nil || id == c.n.id.Node || rec.Worker:
		case slices.Contains(holds, id):
			holders = append(holders, address)
		default:
			others = append(others, address)
		}
	}
	all := slices.Concat(sample(holders, maxPolled), sample(others, maxPolled), c.n.cfg.Peers)
	slices.Sort(all)
	return slices.Compact(all)
}

func (c *certs) askAnonymously(ctx context.Context, address string, req *dcpb.CertSignRequest) (o offer) {
	cc, err := grpc.NewClient("passthrough:///"+address, grpc.WithContextDialer(c.n.conns.connect),
		grpc.WithTransportCredentials(credentials.NewTLS(c.n.id.Anonymous())),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxStrangerMessageBytes)))
	if err != nil {
		return offer{err: err}
	}
	defer cc.Close()
	var other peer.Peer
	reply, err := dcpb.NewRenewalClient(cc).Renew(ctx, req, grpc.Peer(&other))
	info, _ := other.AuthInfo.(credentials.TLSInfo)
	o.from, o.recorded = c.n.id.Recorded(info.State)
	if c.n.directory.removed(o.from) {
		return offer{err: fmt.Errorf("%s: node %s has been removed", address, o.from)}
	}
	if o.cert, err = c.accept(reply, rpc.FromStatus(err)); err != nil {
		o.err = fmt.Errorf("%s: %w", address, err)
	}
	return o
}

// choose picks the best of the offers to the holder of own. Only nodes with a recorded key are believed about a later
// epoch or a removal, each counts once, and the authority that most of them name wins. Any new authority wins over the
// present one, which nodes that were off together would otherwise confirm to each other for ever.
func choose(own *pki.Certificate, offers []offer) (*pki.Certificate, error) {
	present := own.Authority().Fingerprint
	votes := map[[sha256.Size]byte]int{}
	counted := map[dc.NodeID]bool{}
	var certs []*pki.Certificate
	var failure error
	removals, newAuthorities := 0, 0
	for _, o := range offers {
		counts := o.recorded && !counted[o.from]
		switch {
		case errors.Is(o.err, ErrRemoved):
			if counts {
				removals++
			}
		case o.err != nil:
			failure = cmp.Or(failure, o.err)
			continue
		case o.cert.Authority().Fingerprint == present && (o.recorded || o.cert.Epoch == own.Epoch):
			certs = append(certs, o.cert)
		case counts && o.cert.Epoch > own.Epoch:
			certs = append(certs, o.cert)
			votes[o.cert.Authority().Fingerprint]++
			newAuthorities++
		}
		counted[o.from] = counted[o.from] || counts
	}
	switch {
	case removals > 0 && removals >= newAuthorities:
		return nil, ErrRemoved
	case len(certs) == 0:
		return nil, cmp.Or(failure, errors.New("no node whose key this node knows has answered"))
	}
	return slices.MaxFunc(certs, func(a, b *pki.Certificate) int {
		return cmp.Or(cmp.Compare(votes[a.Authority().Fingerprint], votes[b.Authority().Fingerprint]),
			cmp.Compare(a.Epoch, b.Epoch), a.Expires().Compare(b.Expires()))
	}), nil
}
