package node

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/dcpb"
)

// A full follower takes no entries, so deletions do not reach it, and a disk that replicas have filled would stay full.
// Such a node discards the states that have shrunk on their leaders, and fetches them again.

const (
	discardEvery = 5 * time.Second
	// discardRest is how many times as long as a comparison of sizes took the next one waits, at least.
	discardRest = 50
	// A state is worth discarding if the leader's is smaller by this share and by leastSavingBytes. Equal states differ
	// by less, in garbage and memtables.
	savingShare      = 8
	leastSavingBytes = 16 * dc.MiB

	// discardedDir is in the directory of a replica while its state is being removed.
	discardedDir = "discarded"
)

// discardOutdatedStates runs until ctx ends.
func (n *Node) discardOutdatedStates(ctx context.Context) {
	var next time.Time
	closed := map[dc.GroupID]bool{}
	every(ctx, discardEvery, func() {
		if began := time.Now(); began.After(next) {
			outdated := n.outdatedStates(ctx)
			next = began.Add(discardRest * time.Since(began))
			for _, m := range outdated {
				closed[m.id] = true
				if err := n.replicas.discardState(ctx, m); err != nil {
					n.log.Error("cannot discard the state of a replica", "group", m.id.String(), "err", err)
				}
			}
		}
		n.reopenReplicas(ctx, closed)
	})
}

// outdatedStates lists the replicas to discard: none unless the disk is full, and would have space with the new states.
// The old ones can at least vote.
func (n *Node) outdatedStates(ctx context.Context) (outdated []*member) {
	now := n.space.state.Load()
	free, wanted := now.free.bytes, now.margin().bytes
	if now.full == nil || now.readOnly || free >= wanted {
		return nil
	}
	for _, m := range n.replicas.all() {
		if saving := n.savingOf(ctx, m); saving > 0 {
			outdated, free = append(outdated, m), free+saving
		}
	}
	if free < wanted {
		return nil
	}
	return outdated
}

// savingOf gives the bytes that the leader's state takes less than m's, or zero if m is to stay as it is.
func (n *Node) savingOf(ctx context.Context, m *member) uint64 {
	leader, _ := m.group.Leader()
	if leader == 0 || leader == n.id.Node || m.group.Rebuilding() != "" {
		return 0
	}
	own := m.stateBytes()
	if own < leastSavingBytes {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var theirs uint64
	err := n.client.OnNode(ctx, leader, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		reply, err := dcpb.NewClockClient(cc).Wall(ctx, &dcpb.ClockRequest{Header: h, MeasureGroup: uint64(m.id)})
		theirs = reply.GetStateBytes()
		return err
	})
	if err != nil || theirs == 0 || theirs+max(own/savingShare, leastSavingBytes) > own {
		return 0
	}
	return own - theirs
}

// measureForFollower answers savingOf: zero unless this node leads g, and a majority works without the full nodes.
func (n *Node) measureForFollower(ctx context.Context, g dc.GroupID) uint64 {
	m, ok := n.replicas.member(g)
	if !ok || m.group.ReadBarrier(ctx) != nil || m.group.MayGrow() != nil {
		return 0
	}
	return m.stateBytes()
}

// stateBytes is what the files of the shard take on the disk.
func (m *member) stateBytes() (sum uint64) {
	_ = filepath.WalkDir(filepath.Join(m.dir, "shard"), func(path string, _ fs.DirEntry, _ error) error {
		if st := (unix.Stat_t{}); unix.Lstat(path, &st) == nil { // files come and go
			sum += uint64(st.Blocks) * statBlockBytes
		}
		return nil
	})
	return sum
}

// discardState closes a replica and removes its state. It keeps its log and its vote, and is rebuilt when it is opened.
func (r *replicas) discardState(ctx context.Context, m *member) error {
	r.change.Lock()
	defer r.change.Unlock()
	if open, _ := r.member(m.id); open != m || r.makeRoom() != nil { // closing writes a table
		return nil
	}
	r.mu.Lock()
	delete(r.open, m.id)
	r.mu.Unlock()
	r.log.Warn("discarding the state of a replica: the disk is full, and the leader's is smaller", "group", m.id.String())
	if err := m.close(ctx); err != nil {
		return err
	}
	const why = "its state was discarded to free space"
	if err := consensus.MarkWrong(filepath.Join(m.dir, "raft"), why, nil); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(m.dir, "shard"), filepath.Join(m.dir, discardedDir)); err != nil {
		return err
	}
	return fsync.Path(m.dir) // openShard removes it
}
