package consensus

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"missingos/consensus/logstore"
	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
)

// Raft assumes that a server remembers its log and its vote for ever. A node can lose both and get a replica of the
// same group again, so a Raft id names a node and an incarnation, and a replica without a log takes a new one
// (docs/design/consensus.md#incarnations).

// lostFile is in the directory of a replica that must not have incarnation zero, until it has stored another.
const lostFile = "LOST"

// supersededQueue bounds the reports that wait for the leader. One that is dropped comes again with a heartbeat.
const supersededQueue = 8

// MarkLost records that the empty replica in dir (GroupConfig.Dir) replaces one that the group may still count on. The
// replica then ignores GroupConfig.Bootstrap, and does not open while HostConfig.Format012 is closed.
func MarkLost(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return fsync.WriteFile(filepath.Join(dir, lostFile), nil)
}

// incarnate sets the replica's incarnation, and makes a new one durable. It runs before the replica answers anything.
func (g *Group) incarnate() error {
	stored, err1 := g.store.GetUint64([]byte(logstore.KeyIncarnation))
	term, err2 := g.store.GetUint64([]byte(logstore.KeyTerm))
	last, err3 := g.storedIndex()
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	mark := filepath.Join(g.cfg.Dir, lostFile)
	_, err := os.Stat(mark)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	marked := err == nil
	if term > 0 && last > 0 && !marked {
		g.incarnation = transport.Incarnation(stored)
		return nil
	}
	logLost := term == 0 && (last > 0 || g.cfg.Machine.Applied() > 0)
	if logLost {
		g.log.Error("this replica has lost its log: it can return only as a new member, " +
			"which needs a majority of the other voters and a finalized upgrade")
	}
	if stored == 0 { // a replica that has an incarnation has seen the gate open
		lost := marked || logLost
		if !lost && len(g.cfg.Bootstrap) > 0 {
			return nil // a new group has had no other replicas
		}
		switch err := g.host.cfg.Format012.Check(); {
		case !lost && errors.Is(err, dc.Unsupported):
			return nil // see joining.go
		case err != nil:
			return err
		}
	}
	g.incarnation = newIncarnation()
	if err := g.store.SetUint64([]byte(logstore.KeyIncarnation), uint64(g.incarnation)); err != nil || !marked {
		return err
	}
	return errors.Join(os.Remove(mark), fsync.Path(g.cfg.Dir))
}

func newIncarnation() transport.Incarnation {
	var b [8]byte
	_, _ = rand.Read(b[:]) // it never fails
	return transport.Incarnation(max(binary.BigEndian.Uint64(b[:]), 1))
}

// storedIndex is the last index of the log or the snapshot, before Raft starts.
func (g *Group) storedIndex() (uint64, error) {
	last, err := g.store.LastIndex()
	if s := g.snaps.current; s != nil {
		last = max(last, s.Index)
	}
	return last, err
}

// self is this replica's Raft id.
func (g *Group) self() raft.ServerID { return transport.ServerID(g.host.cfg.Node, g.incarnation) }

// Votes tells whether this replica, and not a former one of its node, is a voter of the latest configuration it has.
func (g *Group) Votes() bool { return slices.Contains(g.voterIDs(), g.self()) }

func (g *Group) servers() []raft.Server { return g.raft.GetConfiguration().Configuration().Servers }

// idOf gives the id under which node n is in the latest configuration. If it is no member, that is its bare node id.
func (g *Group) idOf(n dc.NodeID) (id raft.ServerID, member bool) {
	for _, s := range g.servers() {
		if nodeOf(s.ID) == n {
			return s.ID, true
		}
	}
	return serverID(n), false
}

// checkID fails if the configuration has node n under another id than its replica has, and starts the replacement.
func (g *Group) checkID(n dc.NodeID, actual raft.ServerID) error {
	if id, member := g.idOf(n); member && id != actual {
		replica{g}.Superseded(n)
		return dc.Errorf(dc.Unavailable, "reach replica", g.cfg.ID.String(),
			"node %s has a new replica, which is not a member yet", n)
	}
	return nil
}

// replaceSuperseded keeps the ids of the configuration up to date while this replica leads. A failed attempt is
// repeated when the next heartbeat is refused.
func (g *Group) replaceSuperseded(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case n := <-g.superseded:
			if err := g.replace(ctx, n); err != nil && ctx.Err() == nil {
				g.log.Debug("cannot replace a member yet", "peer", n.String(), "err", err)
			}
		}
	}
}

// replace removes node n's former replica from the configuration, and adds its present one as a non-voter.
func (g *Group) replace(ctx context.Context, n dc.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	confIndex := g.fsm.conf.Load().index // first, so that Raft refuses the change if old is of a later configuration
	old, member := g.idOf(n)
	if !member || old == g.self() {
		return nil
	}
	id, err := g.host.transport.Identify(ctx, n, g.cfg.ID)
	if err != nil || id == old {
		return err
	}
	removal := g.raft.RemoveServer(old, confIndex, changeTimeout)
	if err := g.change(ctx, removal); err != nil {
		return err
	}
	g.log.Info("replacing a member by its node's new replica", "old", string(old), "new", string(id))
	return g.change(ctx, g.raft.AddNonvoter(id, serverAddress(n), removal.Index(), changeTimeout))
}

var _ transport.Member = replica{}

func (r replica) Incarnation() transport.Incarnation { return r.g.incarnation }

func (r replica) Servers() []raft.Server {
	if !r.g.running() {
		return nil
	}
	return r.g.servers()
}

func (r replica) CommitIndex(term uint64) (uint64, bool) {
	if !r.g.running() {
		return 0, false
	}
	commit := r.g.raft.CommitIndex() // first, so that it is not that of a later term
	return commit, r.g.raft.State() == raft.Leader && r.g.raft.CurrentTerm() == term
}

func (r replica) Superseded(n dc.NodeID) {
	select {
	case r.g.superseded <- n:
	default:
	}
}
