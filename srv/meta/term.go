package meta

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
)

const (
	controlEvery   = 500 * time.Millisecond
	proposeTimeout = 5 * time.Second
	// restPerNode is many times what a node adds to a pass of the controller.
	restPerNode = 10 * time.Microsecond
	// settleAfterMove is how long the controller leaves a group's leadership alone after it has asked for it to be handed over.
	settleAfterMove = 3 * time.Second
	// loadMemory is how long a new leader may take to tell its load.
	loadMemory = 15 * time.Second
	// behindEntries is how far a replica may be behind its leader's commit index and still count as healthy.
	behindEntries = 5000
)

// A handOver is a leadership that was asked to go to another node.
type handOver struct {
	at time.Time
	to dc.NodeID
}

// A toldLoad is the last that a group's leader told.
type toldLoad struct {
	load float64
	by   dc.NodeID
	at   time.Time
}

// A term is this node's time as leader of the meta group.
type term struct {
	replica replica.Replica
	isMade  atomic.Bool   // see made
	epoch   atomic.Uint64 // of the authority, as heartbeats are told
	started time.Time
	woken   chan struct{}        // holds one token when the controller should look at once
	removed func(dc.NodeID) bool // Config.Removed

	finalizing sync.RWMutex  // Finalize holds it from reading the members until its command is decided
	removing   chan struct{} // holds one token from the checks of a removal until its command is decided

	mu         sync.Mutex
	beats      map[dc.NodeID]*beat
	moves      map[dc.NodeID][]*dcpb.MetaMove // to answer the next heartbeat with
	moved      map[dc.GroupID]handOver        // when a leadership was last handed over, and to whom; forgotten after settleAfterMove
	loads      map[dc.GroupID]toldLoad
	mapVersion uint64
	epochSince time.Time                  // when this leader first saw the authority's epoch
	claims     map[dc.GroupID][]dc.NodeID // the nodes whose last heartbeat says that they lead the group
	nodes      *nodeTable
	groups     map[dc.GroupID]viewGroup
	whole      map[string][]uint64 // by kind, the groups that were so at the last look
	copyWeight uint32              // the sum over all groups, at the last look
}

// A beat is the last heartbeat of a node.
type beat struct {
	at       time.Time
	since    time.Time // from when on the node has been heard without a gap
	fullAt   time.Time // from when on it has been full; zero if it is not
	clock    int64
	req      *dcpb.MetaHeartbeatRequest
	replicas map[dc.GroupID]*dcpb.MetaReplicaState
}

func newBeat(clock int64, req *dcpb.MetaHeartbeatRequest) *beat {
	b := &beat{at: time.Now(), clock: clock, req: req, replicas: make(map[dc.GroupID]*dcpb.MetaReplicaState, len(req.Replicas))}
	for _, r := range req.Replicas {
		b.replicas[dc.GroupID(r.Group)] = r
	}
	return b
}

func (t *term) wake() { chans.Wake(t.woken) }

// lead runs one term.
func (s *Service) lead(ctx context.Context, r replica.Replica) {
	t := &term{
		replica: r, started: time.Now(), epochSince: time.Now(), woken: make(chan struct{}, 1), removed: s.cfg.Removed,
		beats: map[dc.NodeID]*beat{}, moves: map[dc.NodeID][]*dcpb.MetaMove{},
		moved: map[dc.GroupID]handOver{}, groups: map[dc.GroupID]viewGroup{},
		loads: map[dc.GroupID]toldLoad{}, claims: map[dc.GroupID][]dc.NodeID{}, nodes: newNodeTable(),
		removing: make(chan struct{}, 1),
	}
	s.mu.Lock()
	s.term = t
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.term == t {
			s.term = nil
		}
	}()
	var emptying sync.WaitGroup
	defer emptying.Wait()
	emptying.Go(func() { s.emptyTrash(ctx, t) })
	tick := time.NewTicker(controlEvery)
	defer tick.Stop()
	for {
		err := s.control(ctx, t)
		s.reportWork(ctx, "place the replicas", err)
		if err != nil && ctx.Err() == nil && !errors.Is(err, dc.NotLeader) {
			s.cfg.Log.Warn("cannot complete the placement of replicas", "err", err)
		}
		err = s.advanceRotation(ctx, t)
		s.reportWork(ctx, "advance the rotation of the authority", err)
		if err != nil && ctx.Err() == nil && !errors.Is(err, dc.NotLeader) {
			s.cfg.Log.Warn("cannot advance the rotation of the authority", "err", err)
		}
		// A new leader is woken by the first heartbeat of every node. The rest keeps that from being a pass for each.
		if !retry.Sleep(ctx, t.restAfterPass()) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-t.woken:
		}
	}
}

// restAfterPass is the least time between two passes of the controller.
func (t *term) restAfterPass() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return min(time.Duration(len(t.nodes.byID))*restPerNode, controlEvery)
}

// control looks once at the cluster and edits desire.
func (s *Service) control(ctx context.Context, t *term) error {
	v, err := s.look(t)
	if err != nil {
		return err
	}
	if err := s.adjustReplicas(ctx, t, v); err != nil {
		return err
	}
	for _, p := range v.place() {
		if err := s.change(ctx, t, p); err != nil {
			return err
		}
	}
	if err := s.dismiss(ctx, t, v); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range v.spread() {
		t.moved[m.group] = handOver{time.Now(), m.to}
		asked := slices.DeleteFunc(t.moves[m.from], func(old *dcpb.MetaMove) bool { return old.Group == uint64(m.group) })
		t.moves[m.from] = append(asked, &dcpb.MetaMove{Group: uint64(m.group), To: uint64(m.to)})
		s.cfg.Log.Info("leadership to be handed over", "group", m.group, "node", m.from, "to", m.to)
	}
	return nil
}

// change replicates one placement.
func (s *Service) change(ctx context.Context, t *term, p placement) error {
	t.mu.Lock()
	delete(t.groups, p.group) // what heartbeats are answered by until the next look
	t.mu.Unlock()
	nodes := dc.ConvertIDs[uint64](p.nodes)
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	_, err := t.do(ctx, t.replica.NewID(), &command.MetaCommand{
		Op: &command.MetaCommand_Place{Place: &command.MetaPlace{Group: uint64(p.group), IfVersion: p.ifVersion, Nodes: nodes}},
	})
	if err == nil {
		s.cfg.Log.Info("group placed", "group", p.group, "nodes", nodes)
	}
	return err
}

// dismiss removes the nodes that are to be decommissioned and hold nothing any more.
func (s *Service) dismiss(ctx context.Context, t *term, v *view) error {
	for _, n := range s.readyToLeave(ctx, t, v) {
		attempt, cancel := context.WithTimeout(ctx, proposeTimeout)
		_, err := t.do(attempt, t.replica.NewID(), &command.MetaCommand{
			Op: &command.MetaCommand_RemoveNode{RemoveNode: &command.MetaRemoveNode{Node: uint64(n), IfEmpty: true}},
		})
		cancel()
		if err != nil {
			return err
		}
		s.cfg.Log.Info("node decommissioned", "node", n)
	}
	return nil
}

// look gathers what the controller decides by, and notes what heartbeats are answered by.
func (s *Service) look(t *term) (*view, error) {
	rec, err := s.hub.read(t.replica.Local)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	v := s.viewLocked(t, rec)
	t.mapVersion, t.whole = rec.version, v.wholeGroups()
	for _, n := range v.nodes {
		t.nodes.observe(n, t.silentLocked(n.id) >= downAfter)
	}
	t.copyWeight = 0
	for _, g := range v.groups {
		t.groups[g.id] = g
		_, r := t.leaderLocked(g.id)
		t.copyWeight += r.GetCopyWeight()
	}
	return v, nil
}

// currentView has every command that was answered before.
func (s *Service) currentView(ctx context.Context, t *term) (*view, error) {
	rec, err := s.hub.read(func(fn func(storage.Reader) error) error { return t.replica.View(ctx, fn) })
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return s.viewLocked(t, rec), nil
}

// viewLocked puts records and heartbeats together.
func (s *Service) viewLocked(t *term, rec *records) *view {
	v := s.linklessViewLocked(t, rec)
	v.faultyFrom = t.faultyFromLocked()
	return v
}

// linklessViewLocked leaves out the faulty links, so that its work depends on rec alone.
func (s *Service) linklessViewLocked(t *term, rec *records) *view {
	v := &view{nodes: make([]viewNode, 0, len(rec.nodes))}
	for _, n := range rec.nodes {
		id := dc.NodeID(n.Id)
		silent, b := t.silentLocked(id), t.beats[id]
		v.nodes = append(v.nodes, viewNode{
			id: id, name: n.Name, removed: n.State == command.MetaNode_STATE_REMOVED, drain: n.Drain, decommission: n.Decommission,
			up: b != nil && silent < downAfter, dead: silent > s.cfg.DeadAfter, full: b != nil && b.req.Full,
			zone: n.Labels[zoneLabel], rack: n.Labels[rackLabel], worker: n.Worker,
			longFull: b != nil && b.req.Full && b.at.Sub(b.fullAt) > s.cfg.DeadAfter,
		})
	}
	for _, g := range rec.groups {
		vg := viewGroup{id: dc.GroupID(g.Id), name: g.Name, version: g.Version, want: int(g.Want), pinned: g.Pinned, prefer: dc.NodeID(g.Prefer)}
		vg.desired = dc.ConvertIDs[dc.NodeID](g.Nodes)
		if vg.id == dc.MetaGroup {
			v.replicas, v.fixedReplicas = vg.want, int(g.FixedReplicas)
		}
		t.factsLocked(v, &vg)
		v.groups = append(v.groups, vg)
	}
	return v
}

// silentLocked is how long ago node n was heard of, counted from the start of the term if never.
func (t *term) silentLocked(n dc.NodeID) time.Duration {
	if b := t.beats[n]; b != nil {
		return time.Since(b.at)
	}
	return time.Since(t.started)
}

// leaderLocked finds the replica that leads g by the freshest reports: the one of the highest term that says so itself.
func (t *term) leaderLocked(g dc.GroupID) (dc.NodeID, *dcpb.MetaReplicaState) {
	var leader dc.NodeID
	var best *dcpb.MetaReplicaState
	for _, n := range t.claims[g] {
		b := t.beats[n]
		// After a recovery, a lost node's last term may be higher than that of the group's real leader.
		if time.Since(b.at) > downAfter || t.removed != nil && t.removed(n) {
			continue
		}
		r := b.replica(g)
		if r != nil && dc.NodeID(r.Leader) == n && (best == nil || r.Term > best.Term) {
			leader, best = n, r
		}
	}
	if best != nil && t.deposedLocked(g, best) {
		return 0, nil
	}
	return leader, best
}

func (b *beat) replica(g dc.GroupID) *dcpb.MetaReplicaState { return b.replicas[g] }

// factsLocked fills in what the heartbeats tell of a group: who leads it, whether its members are those desired, all voting, up and about level with
// the leader, and whether they are on the way to that.
func (t *term) factsLocked(v *view, g *viewGroup) {
	if m, ok := t.moved[g.id]; ok {
		if g.resting = time.Since(m.at) < settleAfterMove; g.resting {
			g.heir = m.to
		} else {
			delete(t.moved, g.id)
		}
	}
	leader, r := t.leaderLocked(g.id)
	t.markOutdatedLocked(v, g.id, leader)
	if g.leader = leader; leader == 0 {
		return
	}
	g.load = t.loadLocked(g.id, leader, r.Load)
	voters, level := 0, true
	for _, m := range r.Members {
		id := dc.NodeID(m.Node)
		if m.Voter && slices.Contains(g.desired, id) {
			voters++
		}
		health := t.healthLocked(g.id, id, r)
		level = level && (health == "ok" || health == "behind" && v.node(id).full) // that one would be waited for in vain
	}
	same := voters == len(g.desired) && voters == len(r.Members)
	g.settled, g.changing = same && level, !same
	for _, id := range g.desired {
		votes := slices.ContainsFunc(r.Members, func(m *dcpb.MetaMember) bool { return m.Voter && dc.NodeID(m.Node) == id })
		g.changing = g.changing && (votes || v.node(id).up && !v.node(id).full)
	}
}

// loadLocked gives a group's load. A new leader has not counted yet: for a while what its predecessor told holds, or the group would be moved back as an idle one.
func (t *term) loadLocked(g dc.GroupID, leader dc.NodeID, told float64) float64 {
	if told > 0 {
		t.loads[g] = toldLoad{told, leader, time.Now()}
		return told
	}
	if last := t.loads[g]; last.by != leader && time.Since(last.at) < loadMemory {
		return last.load
	}
	delete(t.loads, g)
	return 0
}

// healthLocked describes one replica beside its leader's report.
func (t *term) healthLocked(g dc.GroupID, n dc.NodeID, leader *dcpb.MetaReplicaState) string {
	b := t.beats[n]
	if b == nil || time.Since(b.at) > downAfter {
		return "down"
	}
	r := b.replica(g)
	switch {
	case r == nil || leader == nil:
		return "unknown"
	case r.Rebuilding:
		return "rebuilding"
	case slices.Contains(leader.Differ, uint64(n)):
		return "differs"
	case r.Applied+behindEntries < leader.Commit:
		return "behind"
	}
	return "ok"
}

// superfluousLocked tells whether node n's replica of g is neither desired nor a member any more: the group's leader says so itself. What one
// replica holds may then be destroyed, for every acknowledged command is on a majority of others.
func (t *term) superfluousLocked(g dc.GroupID, n dc.NodeID) bool {
	want, ok := t.groups[g]
	if !ok || slices.Contains(want.desired, n) {
		return false
	}
	leader, r := t.leaderLocked(g)
	if leader == 0 || leader == n {
		return false
	}
	return !slices.ContainsFunc(r.Members, func(m *dcpb.MetaMember) bool { return dc.NodeID(m.Node) == n })
}

// reportWork records the outcome of background work.
func (s *Service) reportWork(ctx context.Context, what string, err error) {
	unattended.Cluster.ReportOn(ctx, s.cfg.Log, unattended.Subject{Group: dc.MetaGroup}, what, err)
}
