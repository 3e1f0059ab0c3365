package svc

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/svc/svcpb"
)

// Relay repeats the lists of restarting nodes to the other replicas of the jobs group, as those nodes would, until ctx
// ends. One that a node could not reach, or that has started since, may lead next.
func (s *Service) Relay(ctx context.Context, self dc.NodeID, cluster Cluster, allowed dc.Gate) {
	replicas, ok := cluster.(replicaCaller)
	if !ok {
		return
	}
	ctx = dc.WithPrincipal(ctx, dc.System(self))
	for {
		var again <-chan time.Time
		if lists := s.stopped.all(); len(lists) > 0 {
			again = time.After(announceEvery)
			if g, err := cluster.Group(dc.KindJobs); err == nil && allowed.Check() == nil {
				var all sync.WaitGroup
				for _, to := range replicas.Leader(g) {
					if to != self {
						all.Go(func() { relayTo(ctx, replicas, to, lists) })
					}
				}
				all.Wait()
			}
			retry.Sleep(ctx, retryPause) // many nodes may stop at once
		}
		select {
		case <-s.stopped.added:
		case <-again:
		case <-ctx.Done():
			return
		}
	}
}

// relayTo gives up in time for the next round, so that a silent replica does not hold up the others.
func relayTo(ctx context.Context, replicas replicaCaller, to dc.NodeID, lists map[dc.NodeID]stoppedList) {
	ctx, cancel := context.WithTimeout(ctx, tellTimeout)
	defer cancel()
	for node, list := range lists {
		send := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			_, err := svcpb.NewRegistryClient(cc).Relay(ctx, &svcpb.RelayRequest{
				Header: h, Node: uint64(node), Entries: list.request.Entries, Serial: list.request.Serial,
				LeftMs: time.Until(list.until).Milliseconds(),
			})
			return err
		}
		if replicas.OnNode(ctx, to, send) != nil {
			return
		}
	}
}

// Relay is closed to workers, since it speaks for another node.
func (g registry) Relay(ctx context.Context, r *svcpb.RelayRequest) (*svcpb.RelayReply, error) {
	if err := checkCount(len(r.Entries)); err != nil {
		return nil, err
	}
	if _, err := rpc.Authorize(r.Header, dc.VerbUse, "svc"); err != nil {
		return nil, err
	}
	node := dc.NodeID(r.Node)
	left := time.Duration(min(r.LeftMs, dc.RestartHold.Milliseconds())) * time.Millisecond
	list := g.s.stopped.note(node, &svcpb.AnnounceRequest{Entries: r.Entries, Serial: r.Serial, Restarting: true}, left)
	if l := g.s.current.Load(); l != nil && list.request != nil {
		_, _ = g.accept(ctx, l, node, list.request, time.Until(list.until)) // the sender could do nothing about it
	}
	return &svcpb.RelayReply{}, nil
}
