package node

import (
	"context"
	"sync"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
)

const (
	// markEvery is how often the mark advances while the node writes.
	markEvery = time.Second
	// lastMarksTimeout is how long a stopping node waits for the marks of its peers.
	lastMarksTimeout = time.Second
	// meetTimeout is how long a starting node waits for a silent peer. If the node has moved, the peer may spend
	// askTimeout on the previous address before it answers.
	meetTimeout = askTimeout + time.Second
)

// openGreeter reads the marks.
func (n *Node) openGreeter() (err error) {
	if n.history, err = openHistory(n.cfg.Dir, n.log); err != nil {
		return err
	}
	marks, err := openPeerMarks(n.cfg.Dir, n.log)
	if err != nil {
		return err
	}
	n.closes(closeFiles, "history", func(context.Context) error { n.history.close(); return marks.close() })
	n.greeter = &greeter{
		id: n.id, address: n.address, started: client.BootTime(), history: n.history, marks: marks,
		find: n.directory.address, removed: n.directory.removed, connect: n.conns.connect, end: n.end, log: n.log,
		located: n.directory.hearFrom, accused: make(chan struct{}, 1), peers: map[dc.NodeID]*peerDaemon{},
	}
	return nil
}

// meetPeers greets the reachable peers before any replica is opened. Otherwise an old copy could vote for a peer that
// does not know better, a moment before it meets one that does.
func (n *Node) meetPeers(ctx context.Context) error {
	n.findAtStart(ctx)
	met := n.meet(ctx, n.peers())
	if n.certs.catchUp(ctx) {
		n.findAtStart(ctx)
		met = n.meet(ctx, n.peers())
	}
	select {
	case err := <-n.ended:
		return err
	default:
	}
	if err := n.suspendReplicas(); err != nil {
		return err
	}
	if len(n.history.durable.Load().Suspended) == 0 {
		n.history.public.Store(true)
		n.meet(ctx, met) // so that they know this run before it votes
	}
	return nil
}

// meet probes peers once, and gives those that have answered.
func (n *Node) meet(ctx context.Context, peers []dc.NodeID) (met []dc.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, meetTimeout)
	defer cancel()
	var asking sync.WaitGroup
	errs := make([]error, len(peers))
	for i, peer := range peers {
		asking.Go(func() { _, errs[i] = n.askPeer(ctx, peer) })
	}
	asking.Wait()
	for i, peer := range peers {
		if errs[i] == nil {
			met = append(met, peer)
		}
	}
	return met
}

// exchangeMarks probes all peers once.
func (n *Node) exchangeMarks(ctx context.Context, stopping bool) {
	ask := func(ctx context.Context, peer dc.NodeID) (*dcpb.ClockReply, error) {
		return n.probePeer(ctx, peer, stopping)
	}
	prober{peers: n.peers, ask: ask}.askAll(ctx)
}

// advanceMarks keeps this node's mark ahead of any copy that lacks its writes, until ctx ends.
func (n *Node) advanceMarks(ctx context.Context) {
	var before, last uint64
	every(ctx, markEvery, func() {
		err := n.greeter.marks.sync()
		unattended.LocalState.Report(ctx, n.log, "sync the marks of its peers", err)
		if err != nil {
			n.log.Warn("cannot sync the marks of peers", "err", err)
		}
		// The mark advances once more after the last write, which may not have been on disk when it first did.
		now := n.writeDigest()
		if (now != last || last != before) && n.history.publicMark() != nil {
			n.advanceMark()
			n.exchangeMarks(ctx, false)
		}
		before, last = last, now
	})
}

func (n *Node) advanceMark() {
	if err := n.history.advance(); err != nil {
		n.log.Warn("cannot advance the mark: an older copy of the directory may go unnoticed", "err", err)
	}
}

// writeDigest changes when a replica gets an entry or a term, or the store gets a block.
func (n *Node) writeDigest() uint64 {
	const prime = 1099511628211 // of FNV
	digest := uint64(n.trees.store.Usage().Blocks)
	for _, m := range n.replicas.all() {
		st := m.group.Status()
		digest = (digest*prime+uint64(st.Term))*prime + uint64(st.LastIndex)
	}
	return digest
}

// exchangeLastMarks runs after the replicas have closed, so that a clean stop leaves no write unmarked at either end.
func (n *Node) exchangeLastMarks(ctx context.Context) error {
	if n.aborted || n.greeter.refused.Load() {
		return nil
	}
	n.advanceMark()
	ctx, cancel := context.WithTimeout(ctx, lastMarksTimeout)
	defer cancel()
	n.exchangeMarks(ctx, true)
	return nil
}
