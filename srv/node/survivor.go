package node

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"path/filepath"
	"sync"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
	metamachine "missingos/storage/machine/meta"
)

const (
	// leaderSilence is how long a follower may not have heard its leader, and still vouch for it.
	leaderSilence = 2 * time.Second
	// previewLife is how long a preview is kept after the last read.
	previewLife  = 30 * time.Second
	maxReadBytes = 1 * dc.MiB
)

// A survivor shows this node's replicas to `dcd recover`, and changes them for it. It works in the same way in a
// running daemon and on the directory of a stopped one. See docs/design/recovery.md.
type survivor struct {
	id        *pki.Identity
	replicas  *replicas
	directory *directory
	history   *history
	machine   func(kind string) storage.Machine // nil for an unknown kind

	mu       sync.Mutex // one call at a time; taken before replicas.change
	previews map[dc.GroupID]*preview
	idle     *time.Timer // drops the previews
}

type preview struct {
	*storage.Preview
	release func()
}

// Survey describes the replicas.
func (s *survivor) Survey(ctx context.Context) (*recoverypb.SurveyReply, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropPreviewsLocked()
	if len(s.history.durable.Load().Suspended) > 0 {
		return nil, dc.Errorf(dc.Busy, "recover", s.replicas.self.String(),
			"the node was started from an old copy of its directory: stop it and run `dcd accept-rollback` first")
	}
	r := s.replicas
	r.change.Lock()
	defer r.change.Unlock()
	groups, err := r.stored()
	if err != nil {
		return nil, err
	}
	reply := &recoverypb.SurveyReply{Map: s.directory.snapshot(), Record: s.directory.recovery.Load()}
	if reply.Rules, err = savedRules(s.directory.dir); err != nil {
		return nil, err
	}
	for _, g := range groups {
		replica, err := s.describe(ctx, g)
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return nil, dc.Wrap(err, "examine replica", g.String())
		}
		reply.Replicas = append(reply.Replicas, replica)
	}
	return reply, nil
}

func (s *survivor) describe(ctx context.Context, g dc.GroupID) (*recoverypb.Replica, error) {
	log, err := s.inspect(g)
	if err != nil {
		return nil, err
	}
	out := &recoverypb.Replica{
		Group: uint64(g), Id: voterOf(log.ID), Term: uint64(log.Term), Last: positionOf(log.Last),
		Leader: uint64(s.leader(ctx, g)),
	}
	for _, v := range log.Voters {
		out.Voters = append(out.Voters, voterOf(v))
	}
	if consensus.MarkedWrong(s.raftDir(g)) {
		out.Damage = "its state was found wrong or damaged, and has not been rebuilt"
		return out, nil
	}
	shard, release, err := s.shard(g, nil)
	if err != nil && damage(err) {
		out.Damage = err.Error()
		return out, nil
	} else if err != nil {
		return nil, err
	}
	defer release()
	applied := shard.Mark()
	out.Applied, out.ClockMs = positionOf(consensus.Position(applied)), shard.Clock()
	for e, err := range log.After(consensus.Position(applied)) {
		if err != nil {
			return nil, err
		}
		if n := len(out.Tail); n == 0 || out.Tail[n-1].Term != uint64(e.Term) {
			out.Tail = append(out.Tail, &recoverypb.Position{Term: uint64(e.Term)})
		}
		out.Tail[len(out.Tail)-1].Index, out.ClockMs = uint64(e.Index), max(out.ClockMs, e.Clock)
	}
	return out, nil
}

func voterOf(id consensus.ReplicaID) *recoverypb.Voter {
	return &recoverypb.Voter{Node: uint64(id.Node), Incarnation: id.Incarnation}
}

func positionOf(p consensus.Position) *recoverypb.Position {
	return &recoverypb.Position{Index: uint64(p.Index), Term: uint64(p.Term)}
}

func (s *survivor) raftDir(g dc.GroupID) string { return filepath.Join(s.replicas.path(g), "raft") }

// inspect reads a replica's log. The caller holds replicas.change.
func (s *survivor) inspect(g dc.GroupID) (*consensus.StoredLog, error) {
	return s.replicas.host.Inspect(g, s.raftDir(g))
}

// leader gives this node if a majority confirms that it leads g, or the leader that it has just heard, or zero.
func (s *survivor) leader(ctx context.Context, g dc.GroupID) dc.NodeID {
	m, open := s.replicas.member(g)
	if !open {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, leaderSilence)
	defer cancel()
	if m.group.IsLeader() && m.group.ReadBarrier(ctx) == nil {
		return s.replicas.self
	}
	return heardLeader(m)
}

func heardLeader(m *member) dc.NodeID {
	if st := m.group.Status(); !st.Leading && time.Since(st.LastSpoken) < leaderSilence {
		return st.Leader
	}
	return 0
}

// shard gives the state of a replica, and opens it with machine m if the replica is closed. The caller holds
// replicas.change.
func (s *survivor) shard(g dc.GroupID, m storage.Machine) (_ *storage.Shard, release func(), err error) {
	if open, ok := s.replicas.member(g); ok {
		return open.shard, func() {}, nil
	}
	shard, err := s.openShard(g, m)
	return shard, func() { _ = shard.Close() }, err // nothing was written to it
}

func (s *survivor) openShard(g dc.GroupID, m storage.Machine) (*storage.Shard, error) {
	return storage.Open(filepath.Join(s.replicas.path(g), "shard"), m, storage.Config{
		BootID: s.replicas.bootID,
		Fatal:  func(error) {}, // the shard then refuses all calls with that error
	})
}

// Read gives a page of a replica's rows, as they are once its whole log is applied.
func (s *survivor) Read(_ context.Context, req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g, reply := dc.GroupID(req.Group), &recoverypb.ReadReply{}
	span := storage.Span{Start: req.Start, Reverse: req.Reverse, KeysOnly: req.KeysOnly}
	if len(req.End) > 0 {
		span.End = req.End
	}
	read := func(r storage.Reader) error {
		size := 0
		for k, v := range r.Scan(span) {
			if reply.More = len(reply.Rows) >= max(int(req.Limit), 1) || size >= maxReadBytes; reply.More {
				break
			}
			if g != dc.MetaGroup || metamachine.Public(k) {
				reply.Rows = append(reply.Rows, &recoverypb.Row{Key: bytes.Clone(k), Value: bytes.Clone(v)})
				size += len(k) + len(v)
			}
		}
		return nil
	}
	if m, open := s.replicas.member(g); open && (m.group.IsLeader() || heardLeader(m) != 0) {
		return reply, m.Local(read) // the state moves on, and the log is never far ahead of it
	}
	p, err := s.previewLocked(g, req.Kind)
	if err == nil {
		err = p.View(read)
	}
	if errors.Is(err, dc.Stale) {
		s.dropPreviewsLocked()
		err = dc.Errorf(dc.Again, "read replica", g.String(), "the group is changing: run `dcd recover` again")
	}
	return reply, err
}

func (s *survivor) previewLocked(g dc.GroupID, kind string) (*preview, error) {
	if s.idle == nil {
		s.previews, s.idle = map[dc.GroupID]*preview{}, time.AfterFunc(previewLife, s.dropPreviews)
	}
	s.idle.Reset(previewLife)
	if p := s.previews[g]; p != nil {
		return p, nil
	}
	s.replicas.change.Lock()
	defer s.replicas.change.Unlock()
	m, err := s.machineOf(kind)
	if err != nil {
		return nil, err
	}
	if !s.replicas.hasState(g) {
		return nil, dc.Errorf(dc.NotFound, "read replica", g.String(), "node %s has none", s.replicas.self)
	}
	log, err := s.inspect(g)
	if err != nil {
		return nil, err
	}
	shard, release, err := s.shard(g, m)
	if err != nil {
		return nil, err
	}
	state, err := shard.Preview(func(m storage.Mark) iter.Seq2[storage.Entry, error] { return entriesAfter(log, m) })
	if err != nil {
		release()
		return nil, err
	}
	s.previews[g] = &preview{state, release}
	return s.previews[g], nil
}

func (s *survivor) machineOf(kind string) (storage.Machine, error) {
	if m := s.machine(kind); m != nil {
		return m, nil
	}
	return nil, dc.Errorf(dc.Unsupported, "recover", "", "this version of dcd does not know groups of kind %q", kind)
}

func entriesAfter(log *consensus.StoredLog, m storage.Mark) iter.Seq2[storage.Entry, error] {
	return func(yield func(storage.Entry, error) bool) {
		for e, err := range log.After(consensus.Position(m)) {
			if !yield(storage.Entry(e), err) {
				return
			}
		}
	}
}

func (s *survivor) dropPreviews() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropPreviewsLocked()
}

func (s *survivor) dropPreviewsLocked() {
	for _, p := range s.previews {
		p.release()
	}
	if clear(s.previews); s.idle != nil {
		s.idle.Stop()
	}
}

// ShutOut makes the node refuse all nodes that the record excludes, from now on and after a restart.
func (s *survivor) ShutOut(_ context.Context, record *recoverypb.Record) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	self := s.replicas.self
	if record == nil || record.Excludes(uint64(self)) {
		return dc.Errorf(dc.Invalid, "recover", self.String(), "the node is not among the survivors")
	}
	s.replicas.log.Warn("RECOVERY: all nodes but the survivors are shut out for good", "survivors", record.Survivors)
	return s.directory.saveRecovery(record)
}
