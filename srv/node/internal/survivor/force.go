package survivor

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
	"missingos/storage/command"
	metamachine "missingos/storage/machine/meta"
)

const (
	// replayBatch is how many entries of a forced replica's log are applied together.
	replayBatch = 64
	// skippedEpochs is more than the epochs of two survivors' certificates can differ while they accept each other.
	skippedEpochs = 10
)

// Force applies a replica's whole log and then the request's changes, and makes it the only voter of its group. It
// leaves the replica closed. After a failure or a crash the group still has no leader, and can be forced again.
func (s *Survivor) Force(ctx context.Context, req *recoverypb.ForceRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropPreviewsLocked()
	g := dc.GroupID(req.Group)
	s.node.Lock()
	defer s.node.Unlock()
	m, err := s.newEditing(req)
	if err == nil {
		err = s.closeForForce(ctx, req)
	}
	if err == nil && req.Empty && s.hasState(g) {
		err = s.setAside(g)
	}
	to := consensus.Position{Index: dc.Index(req.To.GetIndex()), Term: dc.Term(req.To.GetTerm())}
	if err == nil {
		err = s.rewrite(g, m, to)
	}
	if err == nil {
		dir := s.node.Replica(g).Dir
		err = errors.Join(fsync.Path(dir), fsync.Path(filepath.Dir(dir)))
	}
	if err == nil {
		err = s.cfg.Host.Force(g, s.raftDir(g), to)
	}
	if err == nil {
		s.cfg.Log.Warn("RECOVERY: the replica goes on as the only voter of its group", "group", g.String(),
			"after", req.IfLast.GetIndex(), "empty", req.Empty)
	}
	return dc.Wrap(err, "recover", g.String())
}

// closeForForce checks that a request still fits the replica, and closes that.
func (s *Survivor) closeForForce(ctx context.Context, req *recoverypb.ForceRequest) error {
	g := dc.GroupID(req.Group)
	switch _, record, _ := s.node.Known(); {
	case g == 0 || req.To.GetTerm() == 0 || req.To.GetIndex() <= req.IfLast.GetIndex():
		return dc.Errorf(dc.Invalid, "", "", "the request is malformed")
	case record == nil:
		return dc.Errorf(dc.Invalid, "", "", "node %s has not shut out the lost nodes", s.cfg.Identity.Node)
	case s.leader(ctx, g) != 0:
		return dc.Errorf(dc.Conflict, "", "", "the group has a leader again")
	}
	if err := s.node.CloseReplica(ctx, g); err != nil {
		return err
	}
	log, err := s.inspect(g)
	if err == nil && !proto.Equal(positionOf(log.Last), req.IfLast) {
		return dc.Errorf(dc.Conflict, "", "", "the log on %s has changed since it was examined", s.cfg.Identity.Node)
	}
	return err
}

// setAside keeps a state that cannot be used, for inspection. The replica stays marked until it is forced. Otherwise a
// run after a crash would apply the end of the log to an empty state, and take the result for the group's content.
func (s *Survivor) setAside(g dc.GroupID) error {
	if err := consensus.MarkWrong(s.raftDir(g), "a recovery has set its state aside", nil); err != nil {
		return err
	}
	path, err := s.node.Aside(g)
	if err != nil {
		return err
	}
	return os.Rename(filepath.Join(s.node.Replica(g).Dir, "shard"), path)
}

// rewrite brings a closed replica's state to the entry at to, durably.
func (s *Survivor) rewrite(g dc.GroupID, m editing, to consensus.Position) (err error) {
	log, err := s.inspect(g)
	if err != nil {
		return err
	}
	shard, err := s.openShard(g, m)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, shard.Close()) }()
	var batch []storage.Entry
	if !m.req.Empty {
		for e, err := range entriesAfter(log, shard.Mark()) {
			if err != nil {
				return err
			}
			if batch = append(batch, e); len(batch) == replayBatch {
				shard.Apply(batch) // a failure of the shard shows in the last entry
				batch = nil
			}
		}
	}
	edit := storage.Entry{Index: to.Index, Term: to.Term, Commands: [][]byte{command.Encode(dc.RequestID{}, nil)}}
	results := shard.Apply(append(batch, edit))
	return results[len(batch)][0].Err
}

// editing is a group's state machine, for which one entry is the changes of a request. That entry is in no log. Other
// replicas get its result in a snapshot, so it needs no command that their version would have to know.
type editing struct {
	storage.Machine
	req     *recoverypb.ForceRequest
	cluster *command.MetaCluster // for an empty meta group
}

// newEditing gives an empty meta group a new authority, as in the middle of a rotation, which its leader finishes.
// Until then the survivors know each other by the keys in their maps.
func (s *Survivor) newEditing(req *recoverypb.ForceRequest) (m editing, err error) {
	m.req = req
	if m.Machine, err = s.machineOf(req.Kind); err != nil || req.Meta == nil || !req.Empty {
		return m, err
	}
	ca, err := pki.NewAuthority(s.cfg.Identity.Cluster)
	if err != nil {
		return m, err
	}
	now := time.Now().UnixMilli()
	m.cluster = &command.MetaCluster{Cluster: s.cfg.Identity.Cluster, CreatedMs: now, Authority: &command.MetaAuthority{
		Phase: command.MetaAuthority_PHASE_REISSUING, Epoch: s.cfg.Identity.Certificate().Epoch + skippedEpochs,
		Covers: req.To.GetIndex(), BeganMs: now,
	}}
	m.cluster.CaCert, m.cluster.CaKey, err = ca.Marshal()
	return m, err
}

func (m editing) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	if uint64(tx.Index()) != m.req.To.Index {
		return m.Machine.Apply(tx, body)
	}
	for _, row := range m.req.Changes {
		if row.Deleted {
			tx.Delete(row.Key)
		} else {
			tx.Set(row.Key, row.Value)
		}
	}
	if m.req.Meta != nil {
		r := metaRecovery(m.req.Meta, m.cluster)
		// The lost version is unknown. It counts changes of /dc/auth, of which there are fewer than minutes.
		r.AuthVersion = uint64(max(0, time.Now().Unix()/60))
		var err error
		if r.Auth, err = recoveredAuth(tx, m.req.Meta.Rules); err != nil {
			return nil, err
		}
		metamachine.Recover(tx, r)
	}
	return nil, nil
}

func metaRecovery(c *recoverypb.MetaChange, cluster *command.MetaCluster) metamachine.Recovery {
	r := metamachine.Recovery{
		Cluster: cluster, LastNode: c.LastNode, LastGroup: c.LastGroup, LastDescriptor: c.LastDescriptor,
	}
	for _, n := range c.Map.GetNodes() {
		state := command.MetaNode_STATE_ACTIVE
		if n.Removed {
			state = command.MetaNode_STATE_REMOVED
		}
		r.Nodes = append(r.Nodes, &command.MetaNode{
			Id: n.Id, Name: n.Name, Address: n.Address, State: state, Drain: n.Drain, Labels: n.Labels,
			Version: n.Version, JoinedMs: n.JoinedMs, KeyHash: n.KeyHash, Worker: n.Worker,
		})
	}
	for _, g := range c.Map.GetGroups() {
		r.Groups = append(r.Groups, &command.MetaGroup{
			Id: g.Id, Name: g.Name, Kind: g.Kind, Want: g.Want, Nodes: g.Nodes, Bootstrap: g.Bootstrap,
			Format: g.Format, Restoring: g.Restoring, FormerMembers: g.FormerMembers, Addresses: g.Addresses,
		})
	}
	for _, d := range c.Descriptors {
		r.Descriptors = append(r.Descriptors, &command.MetaDescriptor{
			Kind: d.Kind, Name: d.Name, Id: d.Id, Group: d.Group, CreatedMs: d.CreatedMs, Mode: d.Mode,
		})
	}
	return r
}
