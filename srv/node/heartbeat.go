package node

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
)

const (
	heartbeatEvery   = time.Second
	firstHeartbeats  = 100 * time.Millisecond // until the map is confirmed and, at the start, leaders are reported
	heartbeatTimeout = 3 * time.Second
	registerTimeout  = 10 * time.Second
)

// beats tells meta's leader once a second that this node lives, until ctx ends. It returns an error only if the node has been removed.
func (n *Node) beats(ctx context.Context) error {
	var moving sync.WaitGroup
	defer moving.Wait()
	var unusable unusableNodes
	hurry := firstHeartbeats
	for {
		reply, err := n.beat(ctx, unusable.cursor)
		switch {
		case errors.Is(err, dc.Stale), err == nil && reply.Removed:
			return n.recordRemoval()
		case err != nil:
			n.log.Debug("heartbeat", "err", err)
		default:
			n.directory.confirm(reply.MapVersion)
			n.certs.hear(reply.AuthorityEpoch)
			if unusable.update(reply) {
				n.space.hear(without(unusable.full, []uint64{uint64(n.id.Node)})) // of itself it knows better
				n.directory.hearDown(unusable.down)
			}
			for _, move := range reply.Moves {
				moving.Go(func() { n.handOver(ctx, dc.GroupID(move.Group), dc.NodeID(move.To)) })
			}
			n.dropReplicas(ctx, reply.Drop)
		}
		pause := heartbeatEvery
		if n.directory.fresh(mapFreshness) && (n.leadersReported.Load() || time.Since(n.links.began) > startWait) {
			hurry = firstHeartbeats
		} else {
			// Backing off keeps a leader that has fallen behind from getting ten times the heartbeats for it.
			pause, hurry = hurry, retry.Backoff{Max: heartbeatEvery, Factor: 1.25}.After(hurry)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		case <-n.certs.entered:
		}
	}
}

func (n *Node) beat(ctx context.Context, cursor *dcpb.MetaCursor) (*dcpb.MetaHeartbeatReply, error) {
	ctx, cancel := context.WithTimeout(ctx, heartbeatTimeout)
	defer cancel()
	req := &dcpb.MetaHeartbeatRequest{Cpus: uint32(runtime.NumCPU()), Cursor: cursor}
	req.FreeBytes, req.TotalBytes = n.space.sizes()
	req.Links, req.UptimeMs = n.links.faults(), time.Since(n.links.began).Milliseconds()
	req.Full = n.space.isFull()
	req.Notices, req.Certificate = n.notices(), n.certs.report()
	req.Store = n.trees.store.Usage()
	req.Blocks = uint64(req.Store.Blocks)
	volumes, _ := os.ReadDir(filepath.Join(n.cfg.Dir, dc.LocalVolumesDir)) // most nodes have no such directory
	req.LocalVolumes = uint32(len(volumes))
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err == nil {
		unit := uint64(info.Unit)
		req.MemoryBytes, req.MemoryFreeBytes = uint64(info.Totalram)*unit, uint64(info.Freeram+info.Bufferram)*unit
		req.Load = float64(info.Loads[0]) / (1 << 16)
	}
	for _, m := range n.replicas.all() {
		req.Replicas = append(req.Replicas, m.state(n.id.Node))
	}
	req.HasLogins = n.auth.HasLogins()
	sent := time.Now()
	reply, err := n.meta.Heartbeat(ctx, req)
	if err == nil {
		n.auth.Hear(sent, reply)
	}
	if err == nil && !slices.ContainsFunc(req.Replicas, func(r *dcpb.MetaReplicaState) bool { return r.Leader == 0 }) {
		n.leadersReported.Store(true)
	}
	return reply, err
}

// state describes the replica of node self for meta's leader.
func (m *member) state(self dc.NodeID) *dcpb.MetaReplicaState {
	st := m.group.Status()
	st.Leader = reportedLeader(st, self)
	s := &dcpb.MetaReplicaState{
		Group: uint64(m.id), Leader: uint64(st.Leader), Term: uint64(st.Term), Commit: uint64(st.Commit), Applied: uint64(st.Applied),
	}
	if r, ok := m.shard.Receiving(); ok {
		s.Receiving = &dcpb.Receiving{From: uint64(st.PullingFrom), Index: uint64(r.Index), Bytes: r.Bytes, Size: r.Size, Whole: r.Whole}
		if t := m.shard.Transfer(); t.Stalled >= time.Minute {
			s.Receiving.StalledMs = t.Stalled.Milliseconds()
		} else {
			s.Receiving.LeftMs = t.Left.Milliseconds()
		}
	}
	s.Rebuilding = m.group.Rebuilding() != ""
	if st.Leading {
		if m.kind.Load != nil {
			s.Load = m.kind.Load(m.id)
		}
		if m.kind.Blocks != nil {
			s.MissingCopies, s.CopyWeight = m.kind.Blocks(m.id)
		}
		s.Members = reportedMembers(st)
		if c := m.group.Compared(); c != nil {
			if len(c.Unfinished()) == 0 && !c.Undecided {
				s.ComparedMs = c.At.UnixMilli()
			}
			for _, n := range c.Differ {
				s.Differ = append(s.Differ, uint64(n))
			}
		}
	} else if !m.group.Votes() {
		s.Members = []*dcpb.MetaMember{{Node: uint64(self)}}
	}
	return s
}

// reportedLeader is zero while self is elected but not ready. It names no members yet, so meta's leader would believe
// that the group has none, and have the replicas destroyed that are to leave.
func reportedLeader(st consensus.Status, self dc.NodeID) dc.NodeID {
	if st.Leader == self && !st.Leading {
		return 0
	}
	return st.Leader
}

// reportedMembers include one that is leaving: whoever is not named has its replica destroyed, and the removal may never be committed.
func reportedMembers(st consensus.Status) (all []*dcpb.MetaMember) {
	for _, m := range slices.Concat(st.Members, st.Leaving) {
		all = append(all, &dcpb.MetaMember{Node: uint64(m.Node), Voter: m.Voter})
	}
	return all
}

// handOver moves a leadership as meta's leader asked.
func (n *Node) handOver(ctx context.Context, g dc.GroupID, to dc.NodeID) {
	m, ok := n.replicas.member(g)
	if !ok || !m.group.IsLeader() || n.links.suspect(to) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	m.group.AwaitApplied(ctx, to)
	if err := m.group.TransferTo(ctx, to); err != nil {
		n.log.Info("cannot hand over leadership", "group", g.String(), "to", to.String(), "err", err)
	}
}

// dropReplicas destroys replicas that meta's leader has seen to be superfluous, if the map here does not want them either.
func (n *Node) dropReplicas(ctx context.Context, groups []uint64) {
	for _, id := range groups {
		g := dc.GroupID(id)
		rec, ok := n.directory.group(g)
		if !ok || slices.Contains(rec.Nodes, uint64(n.id.Node)) {
			continue
		}
		if m, open := n.replicas.member(g); open && m.isEssential(n.id.Node) {
			continue // the order is older than a recovery
		}
		attempt, cancel := context.WithTimeout(ctx, changeTimeout)
		err := n.replicas.destroy(attempt, g)
		unattended.Replicas.Report(ctx, n.log, "remove its former replica of "+rec.Name, err)
		if err != nil {
			n.log.Warn("cannot destroy a replica", "group", g.String(), "err", err)
		}
		cancel()
	}
}

// isEssential tells whether the replica of node self leads its group or is its only voter.
func (m *member) isEssential(self dc.NodeID) bool {
	st := m.group.Status()
	otherVoter := func(v consensus.Member) bool { return v.Voter && v.Node != self }
	return st.Leader == self || m.group.Votes() && !slices.ContainsFunc(st.Members, otherVoter)
}

// register tells the cluster where this node listens now and which labels it was started with, until it has been heard or ctx ends.
func (n *Node) register(ctx context.Context) {
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, registerTimeout)
		err := n.meta.Register(attempt, n.address, n.registeredVersion(), n.cfg.Labels)
		cancel()
		if err == nil {
			n.log.Info("registered", "address", n.address)
			return
		}
		if errors.Is(err, dc.Unsupported) {
			n.cfg.Fatal(err)
			return
		}
		n.log.Debug("register", "err", err)
		retry.Sleep(ctx, heartbeatEvery)
	}
}

// host opens the replicas that the map wants here, at every change of it, until ctx ends. A group is made of nothing only by a map that meta's leader has just
// confirmed: by an old one, this node could make a second group of one that has long lived elsewhere.
func (n *Node) host(ctx context.Context) {
	for {
		changes := n.directory.changes()
		again := time.Duration(0)
		for _, rec := range n.directory.wanted() {
			founder := rec.Bootstrap == uint64(n.id.Node)
			if _, open := n.replicas.member(dc.GroupID(rec.Id)); founder && !open && !n.directory.fresh(mapFreshness) {
				again = firstHeartbeats
				continue
			}
			if err := n.replicas.ensure(rec, founder); errors.Is(err, errMapUnconfirmed) {
				again = firstHeartbeats
				if _, err := os.Stat(n.replicas.path(dc.GroupID(rec.Id))); err == nil {
					again = heartbeatEvery // each attempt opens its files
				}
			} else if err != nil && !errors.Is(err, dc.Unsupported) {
				n.log.Error("cannot open a replica", "group", dc.GroupID(rec.Id).String(), "err", err)
				again = heartbeatEvery
			}
		}
		n.conns.prune(n.directory.removed)
		var retry <-chan time.Time
		if again > 0 {
			retry = time.After(again)
		}
		select {
		case <-ctx.Done():
			return
		case <-changes:
		case <-retry:
		}
	}
}
