package survivor

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
	"missingos/srv/tree/builtin"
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

// Node is what a Survivor needs of its node.
type Node interface {
	// Locker keeps replicas from being opened, closed or destroyed.
	sync.Locker
	// Known returns the node's map, and the record of the last recovery or nil. suspended says that the node has
	// replicas from an old copy of its directory.
	Known() (_ *dcpb.MetaMap, _ *recoverypb.Record, suspended bool)
	// SaveRecord makes the node refuse those that the record excludes, also after a restart.
	SaveRecord(*recoverypb.Record) error
	// Replica describes the replica of a group, or the place for one.
	Replica(dc.GroupID) Replica

	// The rest needs the lock.

	// Stored lists the groups that have a directory.
	Stored() ([]dc.GroupID, error)
	// CloseReplica closes a replica if it is open. It fails if the node is shutting down.
	CloseReplica(context.Context, dc.GroupID) error
	// Aside returns a free path at which the state of a replica can be kept for inspection.
	Aside(dc.GroupID) (string, error)
}

// A Replica has only its Dir unless it is open.
type Replica struct {
	Dir   string
	Group *consensus.Group
	Shard *storage.Shard
	View  func(func(storage.Reader) error) error
}

// Config describes the node. Only BootID is optional.
type Config struct {
	Identity *pki.Identity
	Dir      string
	BootID   string // see storage.Config
	Host     *consensus.Host
	Machine  func(kind string) storage.Machine // nil for an unknown kind
	Damaged  func(error) bool                  // whether the error of opening a state says that its files are bad
	Log      *slog.Logger
}

// A Survivor shows a node's replicas to `dcd recover`, and changes them for it.
type Survivor struct {
	cfg  Config
	node Node

	mu       sync.Mutex // one call at a time; taken before the node's lock
	previews map[dc.GroupID]*preview
	idle     *time.Timer // drops the previews
}

// New returns the survivor of a node. The caller must Close it before the node's replicas.
func New(node Node, cfg Config) *Survivor { return &Survivor{cfg: cfg, node: node} }

type preview struct {
	*storage.Preview
	release func()
}

// Survey describes the replicas.
func (s *Survivor) Survey(ctx context.Context) (*recoverypb.SurveyReply, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropPreviewsLocked()
	known, record, suspended := s.node.Known()
	if suspended {
		return nil, dc.Errorf(dc.Busy, "recover", s.cfg.Identity.Node.String(),
			"the node was started from an old copy of its directory: stop it and run `dcd accept-rollback` first")
	}
	s.node.Lock()
	defer s.node.Unlock()
	groups, err := s.node.Stored()
	if err != nil {
		return nil, err
	}
	reply := &recoverypb.SurveyReply{Map: known, Record: record}
	if reply.Rules, err = savedRules(s.cfg.Dir); err != nil {
		return nil, err
	}
	if reply.Volumes, reply.UnlabelledVolumes, err = builtin.StoredVolumes(s.cfg.Dir); err != nil {
		return nil, dc.Wrap(err, "list local volumes", s.cfg.Dir)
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

func (s *Survivor) describe(ctx context.Context, g dc.GroupID) (*recoverypb.Replica, error) {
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
	if err != nil && s.cfg.Damaged(err) {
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

func (s *Survivor) raftDir(g dc.GroupID) string { return filepath.Join(s.node.Replica(g).Dir, "raft") }

func (s *Survivor) hasState(g dc.GroupID) bool {
	_, err := os.Stat(filepath.Join(s.node.Replica(g).Dir, "shard"))
	return !errors.Is(err, fs.ErrNotExist)
}

// inspect reads a replica's log. The caller holds the node's lock.
func (s *Survivor) inspect(g dc.GroupID) (*consensus.StoredLog, error) {
	return s.cfg.Host.Inspect(g, s.raftDir(g))
}

// leader gives this node if a majority confirms that it leads g, or the leader that it has just heard, or zero.
func (s *Survivor) leader(ctx context.Context, g dc.GroupID) dc.NodeID {
	group := s.node.Replica(g).Group
	if group == nil {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, leaderSilence)
	defer cancel()
	if group.IsLeader() && group.ReadBarrier(ctx) == nil {
		return s.cfg.Identity.Node
	}
	return heardLeader(group)
}

func heardLeader(group *consensus.Group) dc.NodeID {
	if st := group.Status(); !st.Leading && time.Since(st.LastSpoken) < leaderSilence {
		return st.Leader
	}
	return 0
}

// shard gives the state of a replica, and opens it with machine m if the replica is closed. The caller holds
// the node's lock.
func (s *Survivor) shard(g dc.GroupID, m storage.Machine) (_ *storage.Shard, release func(), err error) {
	if open := s.node.Replica(g).Shard; open != nil {
		return open, func() {}, nil
	}
	shard, err := s.openShard(g, m)
	return shard, func() { _ = shard.Close() }, err // nothing was written to it
}

func (s *Survivor) openShard(g dc.GroupID, m storage.Machine) (*storage.Shard, error) {
	return storage.Open(filepath.Join(s.node.Replica(g).Dir, "shard"), m, storage.Config{
		BootID: s.cfg.BootID,
		Fatal:  func(error) {}, // the shard then refuses all calls with that error
	})
}

// Read gives a page of a replica's rows, as they are once its whole log is applied.
func (s *Survivor) Read(_ context.Context, req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error) {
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
	if r := s.node.Replica(g); r.Group != nil && (r.Group.IsLeader() || heardLeader(r.Group) != 0) {
		return reply, r.View(read) // the state moves on, and the log is never far ahead of it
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

func (s *Survivor) previewLocked(g dc.GroupID, kind string) (*preview, error) {
	if s.idle == nil {
		s.previews, s.idle = map[dc.GroupID]*preview{}, time.AfterFunc(previewLife, s.Close)
	}
	s.idle.Reset(previewLife)
	if p := s.previews[g]; p != nil {
		return p, nil
	}
	s.node.Lock()
	defer s.node.Unlock()
	m, err := s.machineOf(kind)
	if err != nil {
		return nil, err
	}
	if !s.hasState(g) {
		return nil, dc.Errorf(dc.NotFound, "read replica", g.String(), "node %s has none", s.cfg.Identity.Node)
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

func (s *Survivor) machineOf(kind string) (storage.Machine, error) {
	if m := s.cfg.Machine(kind); m != nil {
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

// Close releases the states that Read has kept open. The Survivor can still be used afterwards.
func (s *Survivor) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropPreviewsLocked()
}

func (s *Survivor) dropPreviewsLocked() {
	for _, p := range s.previews {
		p.release()
	}
	if clear(s.previews); s.idle != nil {
		s.idle.Stop()
	}
}

// ShutOut makes the node refuse all nodes that the record excludes, from now on and after a restart.
func (s *Survivor) ShutOut(_ context.Context, record *recoverypb.Record) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	self := s.cfg.Identity.Node
	if record == nil || record.Excludes(uint64(self)) {
		return dc.Errorf(dc.Invalid, "recover", self.String(), "the node is not among the survivors")
	}
	s.cfg.Log.Warn("RECOVERY: all nodes but the survivors are shut out for good", "survivors", record.Survivors)
	return s.node.SaveRecord(record)
}
