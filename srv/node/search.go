package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

// Nodes find each other after a change of addresses without meta, which may have no quorum until they have. What a
// third node says is only an address to try. The directory changes when the node itself answers there and passes the
// greeting, so an outdated address never replaces one that works. See docs/design/cluster.md#addresses.
const (
	searchEvery    = time.Second
	maxSearchPause = 5 * time.Second
	maxSearchPeers = 16 // nodes that are asked in one search, besides those that hold meta
	maxVisits      = 64 // addresses that are tried in one search
	searchSample   = 4  // nodes that are picked at random for one search
	visitTimeout   = dialTimeout + askTimeout
	// lonelySearches in a row must find nobody before that is logged, since other nodes may be starting too.
	lonelySearches = 2
	maxLoggedTries = 8
	// peersEvery is the number of searches in a row after which any node visits its --peer addresses. It may be the
	// only link between holders of meta.
	peersEvery = 3
)

// findAtStart searches once if addresses may have changed, so that the node greets its peers before it votes.
func (n *Node) findAtStart(ctx context.Context) {
	if len(n.cfg.Peers) == 0 && n.directory.recorded(n.id.Node) == n.address {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, visitTimeout)
	defer cancel()
	n.newSearch().findMeta(ctx, n.cfg.Peers...)
}

// findNodes searches whenever there is a reason, until ctx ends.
func (n *Node) findNodes(ctx context.Context) {
	backoff := retry.Backoff{First: searchEvery, Max: maxSearchPause, Jitter: retry.Around}
	lonely, searches := 0, 0
	var warned time.Time
	for backoff.Wait(ctx) {
		s, lost := n.newSearch(), !n.directory.fresh(mapFreshness)
		switch searches++; {
		case !lost:
			searches = 0
			s.findStragglers(ctx)
		case searches%peersEvery == 0:
			s.findMeta(ctx, n.cfg.Peers...)
		default:
			s.findMeta(ctx)
		}
		if len(s.tried) == 0 && !lost {
			backoff.Reset()
		}
		if lonely++; !lost || len(s.answered) > 0 || len(s.tried) == 0 {
			if !warned.IsZero() {
				n.log.Info("this node has found the cluster again")
			}
			lonely, warned = 0, time.Time{}
		}
		if lonely >= lonelySearches && time.Since(warned) >= remindEvery && ctx.Err() == nil {
			warned = time.Now()
			n.log.Warn("cannot reach any other node: start them, or if their addresses have changed, restart "+
				"this one with `dcd run --peer HOST:PORT`", "tried", s.failures())
		}
	}
}

// A search asks nodes where others are, and tries what they say. Its steps run in parallel and start further steps.
type search struct {
	n      *Node
	wanted []uint64 // the nodes to ask about
	steps  sync.WaitGroup

	mu       sync.Mutex
	answered map[dc.NodeID]bool
	tried    map[string]error // by address
}

func (n *Node) newSearch() *search {
	return &search{n: n, answered: map[dc.NodeID]bool{}, tried: map[string]error{}}
}

// findMeta is the search of a node that does not hear from the leader of meta. It starts from extra addresses too.
func (s *search) findMeta(ctx context.Context, extra ...string) {
	d, self := s.n.directory, s.n.id.Node
	holders, peers := d.Replicas(dc.MetaGroup), s.n.peers()
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	wanted := slices.Concat(holders, peers[:min(len(peers), maxSearchPeers)])
	slices.Sort(wanted)
	wanted = slices.DeleteFunc(slices.Compact(wanted), func(id dc.NodeID) bool { return id == self })
	for _, id := range wanted {
		s.wanted = append(s.wanted, uint64(id))
	}
	s.visit(ctx, extra...)
	for _, id := range wanted {
		s.ask(ctx, id)
	}
	s.steps.Wait()
	// A node that reaches any holder of meta leaves the rest to the holders for a while. Otherwise all nodes of a large
	// cluster would connect to their --peer whenever meta elects a leader.
	answers := func(id dc.NodeID) bool { return s.answered[id] || id == self }
	silent := func(id dc.NodeID) bool { return !answers(id) }
	if !slices.ContainsFunc(holders, answers) || slices.Contains(holders, self) &&
		(slices.ContainsFunc(holders, silent) || len(s.answered) == 0) {
		s.visit(ctx, s.n.cfg.Peers...)
		s.visit(ctx, d.recorded(self)) // two nodes may have swapped their addresses
		for _, id := range d.someOthers(wanted) {
			s.visit(ctx, d.candidates(id)...)
		}
		s.steps.Wait()
	}
	d.setContacts(slices.Collect(maps.Keys(s.answered)))
}

// findStragglers is the search of a node whose map is current. It settles addresses on which the map and a node
// disagree. A holder of meta also calls on nodes that are down, which may know no current address.
func (s *search) findStragglers(ctx context.Context) {
	d := s.n.directory
	s.visit(ctx, d.disputed()...)
	if down := d.someDown(); len(down) > 0 && slices.Contains(d.Replicas(dc.MetaGroup), s.n.id.Node) {
		s.visit(ctx, s.n.cfg.Peers...)
		for _, id := range down {
			s.visit(ctx, d.candidates(id)...)
		}
	}
	s.steps.Wait()
}

// ask asks peer for addresses and visits those that are new. If it does not answer, its own addresses are visited,
// where another node may listen by now. One that is merely slow is spared that.
func (s *search) ask(ctx context.Context, peer dc.NodeID) {
	s.steps.Go(func() {
		addresses, err := s.n.askAddresses(ctx, peer, s.wanted)
		if err != nil {
			for _, address := range s.n.directory.candidates(peer) {
				if s.n.conns.slowAt(peer, address) {
					s.passOver(address, err)
				}
				s.visit(ctx, address)
			}
			return
		}
		s.mu.Lock()
		s.answered[peer] = true
		s.mu.Unlock()
		for id, address := range addresses {
			n := dc.NodeID(id)
			known, _ := s.n.directory.address(n)
			if address != known && n != s.n.id.Node && !s.n.directory.removed(n) && !s.hasAnswered(n) {
				s.visit(ctx, address)
			}
		}
	})
}

// passOver counts an address as tried.
func (s *search) passOver(address string, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, again := s.tried[address]; !again && len(s.tried) < maxVisits {
		s.tried[address] = why
	}
}

func (s *search) hasAnswered(n dc.NodeID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.answered[n]
}

// visit greets whoever listens at each address that has not been tried, and then asks that node unless it is a
// worker.
func (s *search) visit(ctx context.Context, addresses ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, address := range addresses {
		if _, again := s.tried[address]; again || address == "" || address == s.n.address || len(s.tried) == maxVisits {
			continue
		}
		s.tried[address] = nil
		s.steps.Go(func() {
			peer, worker, err := s.n.greeter.visit(ctx, address)
			if err != nil {
				s.mu.Lock()
				defer s.mu.Unlock()
				s.tried[address] = err
			} else if !worker && !s.hasAnswered(peer) {
				s.ask(ctx, peer)
			}
		})
	}
}

// failures describes what a finished search has tried.
func (s *search) failures() string {
	var lines []string
	for _, address := range slices.Sorted(maps.Keys(s.tried)) {
		if len(lines) == maxLoggedTries {
			return strings.Join(lines, "; ") + "; ..."
		}
		err := s.tried[address]
		if err == nil {
			err = errors.New("a node listens there, but does not answer at the address that it advertises")
		}
		lines = append(lines, fmt.Sprintf("%s (%v)", address, err))
	}
	return strings.Join(lines, "; ")
}

func (n *Node) askAddresses(ctx context.Context, peer dc.NodeID, nodes []uint64) (map[uint64]string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var reply *dcpb.ClockReply
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewClockClient(cc).Wall(ctx,
			&dcpb.ClockRequest{Header: h, Locate: &dcpb.Locate{Nodes: nodes}})
		return err
	}
	err := n.client.OnNode(ctx, peer, call)
	return reply.GetAddresses(), err
}

// visit greets the node that listens at address, whichever it is. Both then know where the other listens.
func (g *greeter) visit(ctx context.Context, address string) (_ dc.NodeID, worker bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, visitTimeout)
	defer cancel()
	raw, err := g.connect(ctx, address)
	if err != nil {
		return 0, false, err
	}
	defer raw.Close()
	greeted := false
	greet := func(conn io.ReadWriter, state tls.ConnectionState) (context.Context, error) {
		greeted = true
		return g.greet(conn, state, address)
	}
	conn, auth, err := rpc.ClientCredentials(g.id.Client(0), greet).ClientHandshake(ctx, address, raw)
	if errors.Is(err, errOnlyAsking) {
		return 0, false, errors.New("this node itself listens there")
	}
	if err != nil {
		return 0, false, err
	}
	defer conn.Close()
	info, _ := auth.(credentials.TLSInfo)
	peer, _ := g.id.Peer(info.State)
	worker = pki.IsWorker(info.State)
	if !greeted { // 0.11 has no greeting
		g.located(peer, worker, address)
	}
	return peer, worker, nil
}
