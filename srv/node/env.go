package node

import (
	"cmp"
	"maps"
	"net/http"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/tree"
)

// newEnv collects what this node offers to its trees.
func (n *Node) newEnv() *tree.Env {
	members := directoryView{n}
	return &tree.Env{
		Node: n.id.Node, Name: n.id.Name, Cluster: n.id.Cluster, Address: n.onHost, Version: Version,
		Dir: n.cfg.Dir, Mountpoint: n.cfg.Mount, NoMount: n.cfg.NoMount,
		Door: n.trees.mount.Door, Mounted: n.mounted.Load,
		Log: n.log, Registry: n.metrics.registry, Fatal: n.cfg.Fatal, Spans: n.spans,
		Now: n.clock.now, ClockAgreed: n.clock.isAgreed, ClockOffset: n.clock.offset,
		Disk: func() tree.Disk {
			now := n.space.state.Load()
			return tree.Disk{
				Free: now.free.bytes, Total: now.totalBytes, Reserve: now.reserve.bytes, Shortage: now.shortage,
			}
		},
		BlockCache: n.space.cache, Caches: &n.space.caches, SpaceUsage: n.space.usage,
		Formats: n.formats(), Format012: n.formats().Gate(dc.Format012), Format013: n.formats().Gate(dc.Format013),
		Gate: n.directory.gate, VersionsKnown: n.directory.versionsKnown,
		Authorize: n.auth.Authorize, Auth: n.auth, Audit: n.trees.audit,
		Client: n.client, Meta: n.meta, HealthReader: n.healthReader,
		Fanout:    &tree.Fanout{Self: n.id.Node, OnNode: n.client.OnNode, Members: members.Members},
		Directory: members, Replicas: replicasView{n},
		Map: n.directory.snapshot, Writable: n.directory.takers, ReportedLinks: n.links.reported,
		Removed: n.directory.removed, MapChanged: n.directory.changes,
		MetaRecord: func() *dcpb.MetaMapGroup {
			record, _ := n.directory.group(dc.MetaGroup)
			return record
		},
		KnownStatus: func() *dcpb.AdminStatusReply {
			reply := n.newStatus()
			n.knownStatus(reply)
			return reply
		},
		Links: n.links.faults, Notices: n.copyNotices,
		IssueTime: n.issueTime, Renewed: n.id.Renewed, RenewalFailure: n.certs.failure,
		Worker: n.isWorker(), Standing: n.records,
		ReplicasOf: func(kind string) tree.Replicas { return kindView{replicasView{n}, kind} },
		Dirs:       n.dirs,
		HTTP:       func() map[string]http.Handler { return maps.Clone(n.trees.http) },
		Ready:      n.ready, Ending: n.ending,
		Inherited: n.keeping.inherited, Handover: n.keeping.next.Load,
	}
}

// directoryView implements tree.Directory.
type directoryView struct{ n *Node }

func (v directoryView) Members() []tree.Member {
	records := v.n.directory.snapshot().Nodes
	all := make([]tree.Member, 0, len(records)+1)
	for _, rec := range records {
		if !rec.Removed && rec.Id != uint64(v.n.id.Node) {
			all = append(all, v.describe(rec))
		}
	}
	self, _ := v.Member(v.n.id.Node)
	at, _ := slices.BinarySearchFunc(all, self, func(a, b tree.Member) int { return cmp.Compare(a.ID, b.ID) })
	return slices.Insert(all, at, self)
}

func (v directoryView) Member(id dc.NodeID) (tree.Member, bool) {
	if rec, ok := v.n.directory.node(id); ok {
		return v.describe(rec), true
	}
	if id == v.n.id.Node { // the first map has not arrived yet
		return tree.Member{
			ID: id, Name: v.n.id.Name, Address: v.n.address, Version: Version, Worker: v.n.isWorker(),
		}, true
	}
	return tree.Member{}, false
}

func (v directoryView) Named(name string) (tree.Member, bool) {
	if name == v.n.id.Name {
		return v.Member(v.n.id.Node)
	}
	for _, rec := range v.n.directory.snapshot().Nodes {
		if rec.Name == name && !rec.Removed {
			return v.describe(rec), true
		}
	}
	return tree.Member{}, false
}

func (v directoryView) describe(rec *dcpb.MetaMapNode) tree.Member {
	m := tree.Member{
		ID: dc.NodeID(rec.Id), Name: rec.Name, Address: rec.Address, Version: dc.RunningVersion(rec.Version),
		Labels: rec.Labels, Drain: rec.Drain, Removed: rec.Removed, Worker: rec.Worker,
	}
	// This node's own probes come first, because what meta's leader said is not updated without a quorum.
	if l := v.n.links.link(m.ID); m.ID != v.n.id.Node && l.reply == nil {
		m.Down = l.state == dcpb.LinkUnreachable || v.n.directory.isDown(m.ID)
	}
	return m
}

// replicasView implements tree.Replicas.
type replicasView struct{ n *Node }

func (v replicasView) Leading(g dc.GroupID) (replica.Replica, error) { return v.n.replicas.Leading(g) }

func (v replicasView) Local(g dc.GroupID) (replica.Replica, bool) { return v.n.replicas.local(g) }

func (v replicasView) Status() []tree.ReplicaStatus {
	var all []tree.ReplicaStatus
	for _, m := range v.n.replicas.all() {
		st := m.group.Status()
		rec, _ := v.n.directory.group(m.id)
		t := m.shard.Transfer()
		s := tree.ReplicaStatus{
			Group: m.id, Name: rec.GetName(), Kind: m.kind.Name, Nodes: v.n.directory.Replicas(m.id),
			Want: int(rec.GetWant()), Leader: st.Leader, Leading: st.Leading, Term: st.Term, Commit: st.Commit,
			Applied: st.Applied, Rebuilding: m.group.Rebuilding() != "", TransferStalled: max(t.Stalled, t.Repeating),
		}
		if st.Leader == 0 {
			s.NoQuorumSince = v.n.quorums.lostSince(m.id)
		}
		for _, member := range st.Members {
			if member.Voter {
				s.Voters++
				s.VoterNodes = append(s.VoterNodes, member.Node)
			}
		}
		if c := m.group.Compared(); c != nil && st.Leading {
			s.Differing, s.Uncompared, s.Undecided = c.Differ, c.Unfinished(), c.Undecided
		}
		all = append(all, s)
	}
	return all
}
