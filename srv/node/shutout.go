package node

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/noderef"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
)

// Both sides of a recovery keep a file, because neither can rely on the cluster map. A survivor's map lists the lost
// nodes as removed only once meta has a leader, and lost nodes that return as a majority have a meta of their own.
const (
	recoveryFile = "recovery" // of a survivor: a recoverypb.Record
	removedFile  = "removed"  // of a node that has been told of its removal
)

// ErrRemoved is in the error with which a node ends that is no longer a member.
var ErrRemoved = errors.New("this node has been removed from the cluster")

// removedLocked tells whether n has been removed, or shut out by a recovery.
func (d *directory) removedLocked(n dc.NodeID) bool {
	rec, known := d.nodes[n]
	// Ids are given out in order, so a map that has this node has all earlier ones, except those that a recovery has
	// skipped because the lost majority may have admitted them.
	skipped := !known && n < d.self && d.nodes[d.self] != nil
	return rec.GetRemoved() || skipped || d.recovery.Load().Excludes(uint64(n))
}

// loadRecovery reads the record of the last recovery. It fails for a node that has been removed.
func (d *directory) loadRecovery() error {
	if _, err := os.Stat(filepath.Join(d.dir, removedFile)); err == nil {
		return d.removedError()
	}
	path, record := filepath.Join(d.dir, recoveryFile), &recoverypb.Record{}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = unmarshalSummed(b, record)
	}
	if err != nil {
		return dc.Errorf(dc.Corrupt, "load", path,
			"%w: copy it from another survivor, or delete it if `dcctl status` has shown the lost nodes as removed",
			err)
	}
	d.recovery.Store(record)
	return nil
}

// checkMayRun is loadRecovery for a daemon, which must not run while a recovery is half done.
func (d *directory) checkMayRun() error {
	err := d.loadRecovery()
	if err == nil && d.recovery.Load().GetUnfinished() {
		return dc.Errorf(dc.Invalid, "run", d.self.String(),
			"a recovery was interrupted: finish it with `dcd recover --dir %s`", d.dir)
	}
	return err
}

func (d *directory) saveRecovery(record *recoverypb.Record) error {
	b, err := marshalSummed(record)
	if err == nil {
		err = pki.WriteFile(filepath.Join(d.dir, recoveryFile), b)
	}
	if err != nil {
		return dc.Wrap(err, "shut out lost nodes", d.dir)
	}
	d.recovery.Store(record)
	d.announce()
	d.endStream() // it may come from a lost node
	return nil
}

func (d *directory) removedError() error {
	return dc.Errorf(dc.Stale, "run", d.self.String(), "%w; its directory %s can no longer be used", ErrRemoved, d.dir)
}

// recordRemoval keeps the node from starting again, and gives the error with which it ends.
func (n *Node) recordRemoval() error {
	removed := n.directory.removedError()
	if err := pki.WriteFile(filepath.Join(n.cfg.Dir, removedFile), []byte(removed.Error()+"\n")); err != nil {
		n.log.Warn("cannot record that this node has been removed", "err", err)
	}
	return removed
}

// askPeerAsMember is askPeer, and ends the node if the peer says that it has been removed. Heartbeats would not find
// that out for lost nodes that have a majority of the old meta group.
func (n *Node) askPeerAsMember(ctx context.Context, peer dc.NodeID) (*dcpb.ClockReply, error) {
	reply, err := n.askPeer(ctx, peer)
	if refusal, ok := errors.AsType[*dc.Error](err); ok && refusal.Kind == dc.Stale && refusal.Op == "admit" {
		n.log.Error("a peer says that this node has been removed from the cluster", "peer", peer.String())
		n.end(n.recordRemoval())
	}
	return reply, err
}

// removeLostNodes has meta remove the nodes that a recovery has shut out, until ctx ends. That is needed if meta has
// kept its majority, because `dcd recover` then does not change it.
func (n *Node) removeLostNodes(ctx context.Context) {
	var done *recoverypb.Record
	for {
		changes := n.directory.changes()
		var retry <-chan time.Time
		if record := n.directory.recovery.Load(); record != done && n.removeExcluded(ctx, record) {
			done = record
		} else if record != done {
			retry = time.After(heartbeatEvery)
		}
		select {
		case <-ctx.Done():
			return
		case <-changes:
		case <-retry:
		}
	}
}

func (n *Node) removeExcluded(ctx context.Context, record *recoverypb.Record) (done bool) {
	if !n.directory.fresh(mapFreshness) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	for _, rec := range n.directory.snapshot().Nodes {
		if rec.Removed || !record.Excludes(rec.Id) {
			continue
		}
		if err := n.meta.ForceRemoveNode(ctx, noderef.ID(dc.NodeID(rec.Id))); err != nil {
			n.log.Debug("remove a lost node", "peer", dc.NodeID(rec.Id).String(), "err", err)
			return false
		}
	}
	return true
}
