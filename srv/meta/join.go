package meta

import (
	"context"
	"net"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/storage"
	"missingos/storage/machine/meta"
)

const (
	// MaxTokenUses is how many nodes one join token may admit.
	MaxTokenUses = 100_000
	// callBackTimeout bounds the check of a joining node's address. It must fit into one attempt of a request.
	callBackTimeout = 2 * time.Second
)

// tokenUses checks the number of nodes that a new token is to admit, and gives the field of its command.
func (s *Service) tokenUses(uses uint32) (uint32, error) {
	switch {
	case uses <= 1:
		return 0, nil
	case uses > MaxTokenUses:
		return 0, dc.Errorf(dc.Invalid, "mint token", "", "%d uses exceed the limit of %d", uses, MaxTokenUses)
	}
	return uses, dc.Wrap(s.cfg.Formats.Check(dc.Format012), "mint a token for several nodes", "")
}

// checkJoiner refuses a node that the cluster could not reach; dc.Again if its call back has failed. The token is
// checked first, so that nobody without one can have the leader open a connection or look up a name.
func (s *Service) checkJoiner(ctx context.Context, t *term, req *dcpb.MetaAdmitRequest, keyHash []byte) error {
	if err := t.made(); err != nil {
		return err
	}
	now := t.replica.Clock()
	err := t.replica.View(ctx, func(r storage.Reader) error { return meta.CheckToken(r, req.Hash, keyHash, now) })
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callBackTimeout)
	defer cancel()
	if IsLoopback(req.Address) || req.CallBack && resolvesToLoopback(ctx, req.Address) {
		rec, err := s.hub.read(t.replica.Local)
		if err != nil {
			return err
		}
		var cluster []string
		for _, n := range rec.wholeMap().Nodes {
			if !n.Removed {
				cluster = append(cluster, n.Address)
			}
		}
		if err := AllowLoopback(ctx, req.Address, cluster); err != nil {
			return err
		}
	}
	if !req.CallBack {
		return nil
	}
	if err := pki.CallBack(ctx, req.Address, keyHash); err != nil {
		return dc.Errorf(dc.Again, "join", "", "the cluster cannot reach this node at %s: %v", req.Address, err)
	}
	return nil
}

// AllowLoopback refuses the loopback address of a joining node, unless all addresses of the cluster are such.
func AllowLoopback(ctx context.Context, address string, cluster []string) error {
	i := slices.IndexFunc(cluster, func(other string) bool { return !resolvesToLoopback(ctx, other) })
	if i < 0 {
		return nil
	}
	return dc.Errorf(dc.Invalid, "join", "",
		"%s is a loopback address, which other machines cannot reach, and the cluster has a node at %s: "+
			"leave out --listen and --advertise, or give an address of this machine on the cluster's network; "+
			"the token is still valid", address, cluster[i])
}

// IsLoopback tells whether the host of address is a loopback address or localhost. It looks up no name.
func IsLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return net.ParseIP(host).IsLoopback() || strings.EqualFold(host, "localhost")
}

func resolvesToLoopback(ctx context.Context, address string) bool {
	if IsLoopback(address) {
		return true
	}
	host, _, _ := net.SplitHostPort(address)
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host)
	return err == nil && !slices.ContainsFunc(ips, func(ip net.IP) bool { return !ip.IsLoopback() })
}

// checkTokenRole checks the role and the labels of a new token.
func (s *Service) checkTokenRole(req *dcpb.MetaMintTokenRequest) error {
	switch {
	case !req.Worker && len(req.Labels) > 0:
		return dc.Errorf(dc.Invalid, "mint token", "", "only a worker's token has labels")
	case !req.Worker:
		return nil
	case len(req.Labels) > meta.MaxLabels:
		return dc.Errorf(dc.TooLarge, "mint token", "", "%d labels exceed the limit of %d",
			len(req.Labels), meta.MaxLabels)
	}
	return dc.Wrap(s.cfg.Formats.Check(dc.Format012), "mint a worker's token", "")
}
