package node

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// Raft only tests the connections that a leader makes, while requests arrive on those that others make to it. So each
// node probes the nodes that it shares a group with, and each answer says how the answering node's own probes of the
// caller fare. A leader learns in this way, over the direction that still works, that it should step aside.
const (
	probeEvery   = time.Second
	probeTimeout = 1500 * time.Millisecond
	// recheckEvery is the pause between rounds while a link is in doubt, so that the verdict and the news of it come
	// as soon as the fault has lasted long enough.
	recheckEvery = 200 * time.Millisecond
	// stepAsideRetry is the least time between two attempts to hand over a group. A failed one holds up its writes.
	stepAsideRetry = 3 * time.Second
)

// probeServer answers probes. A probe asks for the time, because nodes of every version answer that.
type probeServer struct {
	*clock
	n *Node
}

// Wall adds the state of this node's links, and exchanges marks with the caller.
func (p probeServer) Wall(ctx context.Context, req *dcpb.ClockRequest) (*dcpb.ClockReply, error) {
	reply, err := p.clock.Wall(ctx, req)
	if err != nil {
		return nil, err
	}
	caller := rpc.Principal(req.Header).Node
	p.n.greeter.hear(caller, req.Mark)
	if req.Stopping {
		p.n.advanceMark()
	}
	if req.ConfirmGroup != 0 {
		m, ok := p.n.replicas.member(dc.GroupID(req.ConfirmGroup))
		reply.Confirmed = ok && m.group.ReadBarrier(ctx) == nil
	}
	if req.MeasureGroup != 0 {
		reply.StateBytes = p.n.measureForFollower(ctx, dc.GroupID(req.MeasureGroup))
	}
	if req.Locate != nil {
		reply.Addresses = p.n.directory.locate(req.Locate.Nodes)
	}
	p.n.links.answer(caller, reply)
	reply.Mark, reply.Notices = p.n.history.publicMark(), p.n.notices()
	return reply, nil
}

// probe tests the links to this node's peers until ctx ends.
func (n *Node) probe(ctx context.Context) {
	var moving sync.WaitGroup
	defer moving.Wait()
	changes, peers := n.directory.changes(), n.peers()
	p := prober{links: n.links, ask: n.askPeerAsMember}
	p.peers = func() []dc.NodeID {
		select {
		case <-changes:
			changes, peers = n.directory.changes(), n.peers()
		default:
		}
		return peers
	}
	p.stepAside = func(complainers []dc.NodeID) {
		for _, m := range n.replicas.all() {
			if m.group.IsLeader() {
				moving.Go(func() { n.stepAside(ctx, m, complainers) })
			}
		}
	}
	p.run(ctx)
}

// A prober decides when to probe and when to step aside.
type prober struct {
	links     *links
	peers     func() []dc.NodeID
	ask       func(context.Context, dc.NodeID) (*dcpb.ClockReply, error)
	stepAside func(complainers []dc.NodeID) // must not block
}

func (p prober) run(ctx context.Context) {
	var tried time.Time
	for {
		began := time.Now()
		round := p.askAll(ctx)
		if ctx.Err() != nil {
			return
		}
		p.links.record(round)
		if from := p.links.complainers(); len(from) > 1 && time.Since(tried) >= stepAsideRetry {
			tried = time.Now()
			p.stepAside(from)
		}
		// A round that has timed out is followed by the next at once.
		took := time.Since(began)
		// The jitter spreads over a whole period. With less, probes stay in step with a peer that stalls periodically,
		// and can miss the stalls for many rounds.
		pause := retry.Around(probeEvery) - took
		if took < probeTimeout && p.links.undecided() {
			pause = retry.Around(recheckEvery)
		}
		if !retry.Sleep(ctx, pause) {
			return
		}
	}
}

func (p prober) askAll(ctx context.Context) []probeResult {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	peers := p.peers()
	round := make([]probeResult, len(peers))
	var asking sync.WaitGroup
	for i, peer := range peers {
		asking.Go(func() {
			r := probeResult{peer: peer, sent: time.Now()}
			r.reply, r.err = p.ask(ctx, peer)
			r.took = time.Since(r.sent)
			round[i] = r
		})
	}
	asking.Wait()
	return round
}

// peers lists the nodes that this one shares a group with.
func (n *Node) peers() []dc.NodeID {
	var all []dc.NodeID
	for _, g := range n.directory.wanted() {
		all = append(all, desiredNodes(g)...)
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(id dc.NodeID) bool { return id == n.id.Node })
}

func (n *Node) askPeer(ctx context.Context, peer dc.NodeID) (*dcpb.ClockReply, error) {
	return n.probePeer(ctx, peer, false)
}

func (n *Node) probePeer(ctx context.Context, peer dc.NodeID, stopping bool) (reply *dcpb.ClockReply, err error) {
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		req := &dcpb.ClockRequest{Header: h, Mark: n.history.publicMark(), Stopping: stopping}
		reply, err = dcpb.NewClockClient(cc).Wall(ctx, req)
		return err
	}
	err = n.client.OnNode(ctx, peer, call)
	n.greeter.hear(peer, reply.GetMark())
	n.greeter.hearNotices(peer, reply.GetNotices())
	return reply, err
}

// stepAside hands over a group if a majority of its voters are among the complainers.
func (n *Node) stepAside(ctx context.Context, m *member, complainers []dc.NodeID) {
	heirs := complainingMajority(m.group.Status().Members, complainers)
	if len(heirs) == 0 {
		return
	}
	n.log.Warn("handing over leadership: most voters cannot reach this node or find it slow",
		"group", m.id.String(), "peers", heirs)
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	rand.Shuffle(len(heirs), func(i, j int) { heirs[i], heirs[j] = heirs[j], heirs[i] })
	for _, to := range heirs {
		err := m.group.TransferTo(ctx, to)
		if err == nil || ctx.Err() != nil || !m.group.IsLeader() {
			return
		}
		n.log.Info("cannot hand over leadership", "group", m.id.String(), "to", to.String(), "err", err)
	}
}

// complainingMajority gives the voters among the complainers, if they are a majority. Fewer could not elect a leader
// without this node, and may be at fault themselves.
func complainingMajority(members []consensus.Member, complainers []dc.NodeID) []dc.NodeID {
	var found []dc.NodeID
	voters := 0
	for _, m := range members {
		if !m.Voter {
			continue
		}
		voters++
		if slices.Contains(complainers, m.Node) {
			found = append(found, m.Node)
		}
	}
	if len(found) <= voters/2 {
		return nil
	}
	return found
}
