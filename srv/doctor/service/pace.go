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

// An examination costs each node a trial container and TLS handshakes with its peers. So nodes are examined in waves,
// and each makes few handshakes. See docs/design/cluster.md#examining-the-nodes.
const (
	// A wave has minWave nodes, or more if there would be more than maxWaves.
	minWave, maxWaves = 16, 16
	// wavesTimeout is when the last wave begins at the latest. With that wave and its relays it fits into the minute
	// that dcctl of 0.15 waits.
	wavesTimeout = 24 * time.Second
	// More than minCrowdedWave daemons on one machine compete for its processors. Waves are then smaller, and each
	// has crowdedShare.
	minCrowdedWave, maxCrowdedWaves = 4, 64
	crowdedShare                    = nodeTimeout
	// knockTimeout leaves time to repeat a lost packet. With peerTimeout it fits into nodeTimeout.
	knockTimeout = 1500 * time.Millisecond
)

// planWaves divides the nodes, and says how long after one wave the next begins at the latest.
func planWaves(nodes []tree.Member) (waves [][]tree.Member, share time.Duration) {
	divide := func(least, most int) [][]tree.Member {
		return slices.Collect(slices.Chunk(nodes, max(least, (len(nodes)+most-1)/most)))
	}
	onHost := map[string]int{}
	for _, n := range nodes {
		host, _, _ := net.SplitHostPort(n.Address)
		if net.ParseIP(host).IsLoopback() {
			host = "localhost"
		}
		if onHost[host]++; host != "" && onHost[host] > minCrowdedWave {
			return divide(minCrowdedWave, maxCrowdedWaves), crowdedShare
		}
	}
	waves = divide(minWave, maxWaves)
	return waves, wavesTimeout / time.Duration(max(1, len(waves)-1))
}

// inWaves calls examine for a few nodes at a time, and returns when all calls have. A wave is followed by a rest as
// long as itself. One that outlasts its share is not waited for, since a single silent node makes most waves slow.
func inWaves(ctx context.Context, nodes []tree.Member, examine func(wave []tree.Member)) {
	var running sync.WaitGroup
	defer running.Wait()
	waves, share := planWaves(nodes)
	for i, wave := range waves {
		began, done := time.Now(), make(chan struct{})
		running.Go(func() { examine(wave); close(done) })
		if i == len(waves)-1 {
			return
		}
		turn, cancel := context.WithTimeout(ctx, share)
		select {
		case <-done:
			retry.Sleep(turn, time.Since(began))
		case <-turn.Done():
		}
		cancel()
		if ctx.Err() != nil {
			return
		}
	}
}

// examineWave returns the facts of the nodes that have answered, and then of the others.
func (s *Service) examineWave(ctx context.Context, wave []tree.Member, relayed bool) (all []*doctorpb.Facts) {
	answers, missing := tree.Gather[doctorpb.Facts](ctx, s.Env.Fanout, tree.Call{
		Method: doctorpb.Node_Examine_FullMethodName, Request: &doctorpb.ExamineRequest{}, Nodes: wave,
		Timeout: nodeTimeout, Relayed: relayed,
	})
	for _, a := range answers {
		all = append(all, a.Reply)
	}
	for _, m := range missing {
		all = append(all,
			&doctorpb.Facts{Node: m.Node.Name, NoAnswer: m.Err.Error(), TooOld: errors.Is(m.Err, dc.Unsupported)})
	}
	return all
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
