package consensus

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"missingos/consensus/logstore"
	"missingos/consensus/transport"
	"missingos/srv/dc"
)

// A Position names an entry of a group's log.
type Position struct {
	Index dc.Index
	Term  dc.Term
}

// Compare orders the ends of two logs as an election does.
func (p Position) Compare(q Position) int {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index))
}

// A ReplicaID is a server of a configuration.
type ReplicaID struct {
	Node        dc.NodeID
	Incarnation uint64
}

// A StoredLog is what a replica has recorded for Raft.
type StoredLog struct {
	ID     ReplicaID
	Term   dc.Term
	Last   Position    // of the log or the snapshot; zero for an empty replica
	Voters []ReplicaID // of the latest configuration, committed or not

	store    logstore.Store
	snapshot Position
}

// Inspect reads the log of the replica in dir (GroupConfig.Dir), which may be open or closed.
func (h *Host) Inspect(id dc.GroupID, dir string) (*StoredLog, error) {
	l, err := h.inspect(id, dir)
	return l, dc.Wrap(err, "inspect replica", id.String())
}

func (h *Host) inspect(id dc.GroupID, dir string) (*StoredLog, error) {
	open, isOpen := h.Group(id)
	g := open
	if !isOpen {
		var err error
		if g, err = h.closedGroup(id, dir); err != nil {
			return nil, err
		}
	}
	term, err1 := g.store.GetUint64([]byte(logstore.KeyTerm))
	incarnation, err2 := g.store.GetUint64([]byte(logstore.KeyIncarnation))
	last, err3 := g.store.LastIndex()
	snapshots, err4 := g.snaps.List()
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return nil, err
	}
	l := &StoredLog{ID: ReplicaID{h.cfg.Node, incarnation}, Term: dc.Term(term), store: g.store}
	var servers []raft.Server
	for _, s := range snapshots {
		l.snapshot, servers = Position{dc.Index(s.Index), dc.Term(s.Term)}, s.Configuration.Servers
	}
	l.Last = l.snapshot
	for i := last; i > uint64(l.snapshot.Index); i-- {
		var entry raft.Log
		if err := g.store.GetLog(i, &entry); err != nil {
			return nil, fmt.Errorf("entry %d: %w", i, err)
		}
		if i == last {
			l.Last = Position{dc.Index(i), dc.Term(entry.Term)}
		}
		if isOpen {
			break
		}
		if entry.Type == raft.LogConfiguration {
			servers = raft.DecodeConfiguration(entry.Data).Servers
			break
		}
	}
	if isOpen {
		servers = open.servers()
	}
	for _, s := range servers {
		if n, i := transport.ParseServerID(s.ID); s.Suffrage == raft.Voter {
			l.Voters = append(l.Voters, ReplicaID{n, uint64(i)})
		}
	}
	return l, nil
}

// closedGroup gives the log and the snapshot of a replica that is not open, as Raft would find them at its start.
func (h *Host) closedGroup(id dc.GroupID, dir string) (*Group, error) {
	g := &Group{cfg: GroupConfig{ID: id, Dir: dir}, host: h, log: h.cfg.Log.With("group", id.String())}
	store, err := h.openLog(logstore.Config{Dir: dir, Group: id, Fatal: g.fatal, Log: g.log})
	if err != nil {
		return nil, err
	}
	g.store = newAheadLog(store)
	if g.snaps, err = openSnapshots(dir, id, h.cfg.Node); err != nil {
		return nil, err
	}
	return g, g.reconcile()
}

// After yields the entries that follow a state which has applied everything up to p, whether or not they are
// committed. Entries that hold no commands, such as configurations, have a zero Clock. If the state came from another
// replica and the log contradicts it, there are none.
func (l *StoredLog) After(p Position) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		for i := max(p.Index, l.snapshot.Index+1); i <= l.Last.Index; i++ {
			var stored raft.Log
			err := l.store.GetLog(uint64(i), &stored)
			e := Entry{Index: i, Term: dc.Term(stored.Term)}
			if err == nil && stored.Type == raft.LogCommand {
				e.Clock, e.Commands, err = decodeEntry(stored.Data)
			}
			switch {
			case err != nil:
				yield(Entry{}, fmt.Errorf("entry %d of the log: %w", i, err))
				return
			case i == p.Index && e.Term != p.Term:
				return
			case i > p.Index && !yield(e, nil):
				return
			}
		}
	}
}

// Force makes the closed replica in dir (GroupConfig.Dir) the only voter of its group, with an empty log that begins
// after p. The replica's state must be durable at p, and p must be beyond the index and the term of every other replica
// that may meet it. Those then receive the state as a snapshot. Nothing here keeps the former members from electing a
// leader of their own.
//
// The change happens when the record of the snapshot is written. Force may be repeated after a crash.
func (h *Host) Force(id dc.GroupID, dir string, p Position) error {
	if _, open := h.Group(id); open {
		return dc.Errorf(dc.Busy, "force group", id.String(), "the replica is open")
	}
	return dc.Wrap(h.force(id, dir, p), "force group", id.String())
}

func (h *Host) force(id dc.GroupID, dir string, p Position) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	g, err := h.closedGroup(id, dir)
	if err != nil {
		return err
	}
	term, err1 := g.store.GetUint64([]byte(logstore.KeyTerm))
	incarnation, err2 := g.store.GetUint64([]byte(logstore.KeyIncarnation))
	last, err3 := g.storedIndex()
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	if uint64(p.Index) <= last {
		return dc.Errorf(dc.Conflict, "", "", "the log reaches entry %d, so it cannot begin after %d", last, p.Index)
	}
	if err := g.store.SetUint64([]byte(logstore.KeyTerm), max(term, uint64(p.Term))); err != nil {
		return err
	}
	for _, name := range []string{lostFile, joinedFile, wrongFile} {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	self := raft.Server{
		ID: transport.ServerID(h.cfg.Node, transport.Incarnation(incarnation)), Address: serverAddress(h.cfg.Node),
	}
	err = g.snaps.publish(snapshotFile{
		Index: uint64(p.Index), Term: uint64(p.Term),
		Configuration: raft.Configuration{Servers: []raft.Server{self}}, ConfigurationIndex: uint64(p.Index),
	})
	if err != nil {
		return err
	}
	return g.reconcile()
}
