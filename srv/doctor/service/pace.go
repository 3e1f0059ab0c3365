package service

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/doctor/doctorpb"
	"missingos/srv/tree"
)

// What an examination costs is its TLS handshakes. So nodes are examined in waves, and each makes few of them. See
// docs/design/cluster.md#examining-the-nodes.
const (
	// A wave has minWave nodes, or more if there would be more than maxWaves.
	minWave, maxWaves = 16, 16
	// wavesTimeout is when the last wave begins at the latest. With that wave and its relays it fits into the minute
	// that dcctl waits, in every release.
	wavesTimeout = 24 * time.Second
	// knockTimeout leaves time to repeat a lost packet. With peerTimeout it fits into nodeTimeout.
	knockTimeout = 1500 * time.Millisecond
)

// inWaves calls examine for a few nodes at a time, and returns when all calls have. A wave is followed by a rest as
// long as itself. One that outlasts its share of wavesTimeout is not waited for, since a single silent node makes most
// waves slow.
func inWaves(ctx context.Context, nodes []tree.Member, examine func(wave []tree.Member)) {
	var running sync.WaitGroup
	defer running.Wait()
	waves := slices.Collect(slices.Chunk(nodes, max(minWave, (len(nodes)+maxWaves-1)/maxWaves)))
	for i, wave := range waves {
		began, done := time.Now(), make(chan struct{})
		running.Go(func() { examine(wave); close(done) })
		if i == len(waves)-1 {
			return
		}
		share, cancel := context.WithTimeout(ctx, wavesTimeout/time.Duration(len(waves)-1))
		select {
		case <-done:
			retry.Sleep(share, time.Since(began))
		case <-share.Done():
		}
		cancel()
		if ctx.Err() != nil {
			return
		}
	}
}

// examineNodes returns the facts of the nodes that have answered and then of the others, each in the order of nodes.
func (s *Service) examineNodes(ctx context.Context, nodes []tree.Member) (all []*doctorpb.Facts) {
	var mu sync.Mutex // guards facts
	facts := map[dc.NodeID]*doctorpb.Facts{}
	inWaves(ctx, nodes, func(wave []tree.Member) {
		answers, missing := tree.Gather[doctorpb.Facts](ctx, s.Env.Fanout, tree.Call{
			Method: doctorpb.Node_Examine_FullMethodName, Request: &doctorpb.ExamineRequest{}, Nodes: wave,
			Timeout: nodeTimeout, Relayed: len(nodes) > tree.MaxDirect,
		})
		mu.Lock()
		defer mu.Unlock()
		for _, a := range answers {
			facts[a.Node.ID] = a.Reply
		}
		for _, m := range missing {
			facts[m.Node.ID] = &doctorpb.Facts{
				Node: m.Node.Name, NoAnswer: m.Err.Error(), TooOld: errors.Is(m.Err, dc.Unsupported),
			}
		}
	})
	var silent []*doctorpb.Facts
	for _, n := range nodes {
		if f := facts[n.ID]; f.GetNoAnswer() != "" {
			silent = append(silent, f)
		} else if f != nil { // or ctx has ended
			all = append(all, f)
		}
	}
	return append(all, silent...)
}

// tryPeers returns the peers that this node cannot reach. It calls those of called, and only knocks at the others. If
// a knock fails, a call decides.
func (s *Service) tryPeers(ctx context.Context, peers, called []tree.Member) (missing []tree.Missing) {
	ctx = dc.WithPrincipal(ctx, dc.System(s.Env.Node))
	var trying sync.WaitGroup
	var mu sync.Mutex // guards missing
	for _, peer := range peers {
		trying.Go(func() {
			isPeer := func(m tree.Member) bool { return m.ID == peer.ID }
			if !slices.ContainsFunc(called, isPeer) && knock(ctx, peer.Address) {
				return
			}
			_, failed := tree.Gather[dcpb.ClockReply](ctx, s.Env.Fanout, tree.Call{
				Method: dcpb.Clock_Wall_FullMethodName, Request: &dcpb.ClockRequest{}, Nodes: []tree.Member{peer},
				Timeout: peerTimeout,
			})
			mu.Lock()
			defer mu.Unlock()
			missing = append(missing, failed...)
		})
	}
	trying.Wait()
	slices.SortFunc(missing, func(a, b tree.Missing) int { return cmp.Compare(a.Node.ID, b.Node.ID) })
	return missing
}

// knock tells whether a TCP connection can be made. It resets that, so that neither end keeps anything.
func knock(ctx context.Context, address string) bool {
	c, err := (&net.Dialer{Timeout: knockTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}
	_ = c.(*net.TCPConn).SetLinger(0)
	c.Close()
	return true
}
