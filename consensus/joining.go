package consensus

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
)

// This file concerns only replicas of incarnation zero, which are made empty only while some node does not know
// incarnations. It can go when upgrades from such versions are no longer supported.
//
// Such a replica may be the second with its id. As it receives the log, it passes through configurations in which the
// first was a voter, perhaps the only one. So it records on disk how much was committed when it joined. Until it has
// that much, it starts no election and elects nobody who lacks it (docs/design/consensus.md#incarnations).

// joinedFile has that index, in the directory of a replica that began empty.
const joinedFile = "JOINED"

// never is Raft's timeout while it must not stand: the only voter asks nobody, so nobody could refuse it.
const never = 1000 * time.Hour

// readJoined takes in what the replica has noted; without the file, nothing.
func (g *Group) readJoined() error {
	if g.incarnation != 0 {
		return nil
	}
	path := filepath.Join(g.cfg.Dir, joinedFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	var index uint64
	if err == nil {
		index, err = strconv.ParseUint(string(b), 10, 64)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	g.committed.Store(index)
	return nil
}

// holdBack has Raft begin without a timeout if the replica is joining, until tune has seen who its voters are.
func (g *Group) holdBack(conf *raft.Config) error {
	last, err := g.storedIndex()
	if err == nil && g.joining(last) {
		conf.HeartbeatTimeout, conf.ElectionTimeout, g.tuned = never, never, tuning{joining: true}
	}
	return err
}

// hearCommitted takes in a leader's commit index, before Raft sees the entries that come with it. The caller has the lane's turn.
func (g *Group) hearCommitted(index uint64) error {
	if g.incarnation != 0 {
		return nil
	}
	if index == 0 && g.raft.LastIndex() == 0 { // Raft forgets it in a restart; the leader has a majority without this replica, which gave no vote
		return dc.Errorf(dc.Unavailable, "append", g.cfg.ID.String(), "an empty replica waits until its leader has committed something")
	}
	if index <= g.committed.Load() {
		return nil
	}
	if g.raft.LastIndex() == 0 {
		path := filepath.Join(g.cfg.Dir, joinedFile)
		if err := fsync.WriteFile(path, strconv.AppendUint(nil, index, 10)); err != nil {
			return err
		}
	}
	g.committed.Store(index)
	return nil
}

// Committed implements transport.Replica.
func (r replica) Committed() uint64 { return r.g.committed.Load() }

// joining tells whether a log that ends at last is empty, or lacks what is known to be committed.
func (g *Group) joining(last uint64) bool {
	return g.incarnation == 0 && (last == 0 || last < g.committed.Load())
}

// couldWinAlone tells whether Raft would take itself for the only voter by members of the past, now or with its first entries.
func (g *Group) couldWinAlone() bool {
	return g.joining(g.raft.LastIndex()) && len(g.otherVoters()) == 0
}
