package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

// A node that was started from an old copy of its directory suspends all its replicas: they stay on disk, closed. Each
// is replaced by an empty one only when its group has a leader without it. If a group has lost its majority in this
// way, its old replicas are all that is left, and only the operator may decide to use them.
const (
	recoverEvery    = time.Second
	remindEvery     = time.Minute
	noticeLife      = 24 * time.Hour
	maxNoticeGroups = 8
)

// AcceptRollback lets the suspended replicas of the stopped node in dir vote again as they are, and gives the names of
// their groups. Writes that no other replica has are lost.
func AcceptRollback(dir string) (groups []string, err error) {
	if _, err := pki.LoadIdentity(dir); err != nil {
		return nil, err
	}
	lock, err := lockDir(dir)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	quiet := slog.New(slog.DiscardHandler)
	h, err := openHistory(dir, quiet)
	if err != nil {
		return nil, err
	}
	known, err := loadMap(dir)
	if err != nil {
		return nil, err
	}
	groups = newDirectory(0, dir, known, quiet).groupNames(h.durable.Load().Suspended)
	if len(groups) == 0 {
		return nil, dc.Errorf(dc.NotFound, "accept rollback", dir, "this node has no suspended replicas")
	}
	return groups, h.change(func(s *dcpb.History) bool { s.Suspended = nil; return true })
}

// watchRollback acts on accusations, and recovers from them, until ctx ends.
func (n *Node) watchRollback(ctx context.Context) {
	var reminded time.Time
	for {
		var retry <-chan time.Time
		if s := n.history.durable.Load(); len(s.Suspended) > 0 || s.BlocksUnchecked {
			retry = time.After(recoverEvery)
		}
		select {
		case <-ctx.Done():
			return
		case <-n.greeter.accused:
			if err := n.suspendReplicas(); err != nil {
				n.end(err)
				return
			}
			n.loops.Go(func() { n.register(ctx) }) // the other daemon may have recorded its address
		case <-retry:
			n.replaceSuspended(ctx)
			left := n.history.durable.Load().Suspended
			if len(left) > 0 && time.Since(reminded) >= remindEvery && ctx.Err() == nil {
				reminded = time.Now()
				n.log.Error("replicas from an old copy stay suspended until their groups have a leader: start the "+
					"other nodes; if most of them are old copies too, see `dcd accept-rollback` in `dcd help`",
					"groups", n.directory.groupNames(left))
			}
			n.checkBlocks(ctx)
		}
	}
}

// suspendReplicas closes all replicas and keeps them closed, if a peer has accused this node. If it fails, the
// accusation stays, so that nothing is opened before the node ends.
func (n *Node) suspendReplicas() (err error) {
	a := n.greeter.accusation.Load()
	if a == nil {
		return nil
	}
	defer func() {
		if err == nil {
			n.greeter.accusation.Store(nil)
			n.directory.announce() // host has opened nothing meanwhile
		}
	}()
	if n.history.covers(a.seen) {
		return nil // it was made while the previous one was being handled
	}
	n.log.Error("NODE IS ROLLED BACK: it was started from an old copy of its directory; "+
		"its replicas do not vote or serve until they are rebuilt", "witness", a.witness.String(), "dir", n.cfg.Dir)
	r := n.replicas
	r.change.Lock()
	defer r.change.Unlock()
	r.closeAllLocked()
	n.directory.endStream() // it may come from this node's replica of meta
	groups, err := r.stored()
	if err != nil {
		return err
	}
	// With this file, an empty replica of meta would found the cluster a second time.
	if err := os.Remove(filepath.Join(n.cfg.Dir, bootstrapFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return dc.Wrap(err, "suspend replicas", n.cfg.Dir)
	}
	return n.history.rollBack(a.witness, a.seen, groups)
}

// closeAllLocked closes the open replicas without handing anything over. The caller holds r.change.
func (r *replicas) closeAllLocked() {
	members := r.all()
	r.mu.Lock()
	clear(r.open)
	r.mu.Unlock()
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	var closing sync.WaitGroup
	for _, m := range members {
		closing.Go(func() {
			if err := m.close(ended); err != nil {
				r.log.Warn("replica closed with an error", "group", m.id.String(), "err", err)
			}
		})
	}
	closing.Wait()
}

// replaceSuspended replaces the suspended replicas of the groups that another node leads.
func (n *Node) replaceSuspended(ctx context.Context) {
	if len(n.history.durable.Load().Suspended) == 0 {
		return
	}
	asking, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	st, err := n.meta.ClusterStatus(asking)
	if err != nil || !n.directory.fresh(mapFreshness) {
		return
	}
	for _, led := range st.Groups {
		g, leader := dc.GroupID(led.Id), dc.NodeID(led.Leader)
		if !n.history.suspended(g) || leader == 0 || !n.confirmLeader(ctx, g, leader) {
			continue
		}
		if err := n.quarantine(g); err != nil {
			n.log.Error("cannot replace a replica from an old copy", "group", g.String(), "err", err)
			continue
		}
		n.directory.announce() // host opens an empty replica, if the map wants one here
	}
}

// confirmLeader tells whether a majority of g follows leader now. Meta still names a leader for some seconds after it
// has died or lost its majority.
func (n *Node) confirmLeader(ctx context.Context, g dc.GroupID, leader dc.NodeID) (confirmed bool) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	err := n.client.OnNode(ctx, leader, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		reply, err := dcpb.NewClockClient(cc).Wall(ctx, &dcpb.ClockRequest{Header: h, ConfirmGroup: uint64(g)})
		confirmed = reply.GetConfirmed()
		return err
	})
	return err == nil && confirmed
}

// quarantine moves a suspended replica away and drops its log and vote. The suspension ends last, so that the next
// start repeats whatever a crash has left undone.
func (n *Node) quarantine(g dc.GroupID) error {
	r := n.replicas
	r.change.Lock()
	defer r.change.Unlock()
	r.mu.Lock()
	closed := r.closed
	r.mu.Unlock()
	if closed {
		return dc.Errorf(dc.Unavailable, "quarantine", g.String(), "this node is shutting down")
	}
	if r.hasState(g) {
		path, err := r.aside(g)
		if err == nil {
			err = os.Rename(r.path(g), path)
		}
		if err != nil {
			return dc.Wrap(err, "quarantine", g.String())
		}
		n.log.Warn("rebuilding a replica from an old copy; its state is kept", "group", g.String(), "path", path)
	} else if err := os.RemoveAll(r.path(g)); err != nil { // it must not displace the state that is kept
		return dc.Wrap(err, "quarantine", g.String())
	}
	if err := fsync.Path(r.dir); err != nil {
		return dc.Wrap(err, "quarantine", g.String())
	}
	if err := r.host.Drop(g); err != nil {
		return err
	}
	if err := r.markLost(g); err != nil {
		return err
	}
	return n.history.release(g)
}

func (r *replicas) hasState(g dc.GroupID) bool {
	_, err := os.Stat(filepath.Join(r.path(g), "shard"))
	return !errors.Is(err, fs.ErrNotExist)
}

// mayHaveLost tells whether a replica that is about to be made may have existed in a state that the node has lost. An
// old copy does not know which groups the node gained after the copy was made.
func (r *replicas) mayHaveLost(g dc.GroupID) bool {
	return r.greeter != nil && r.greeter.history.durable.Load().Epoch > 0 &&
		!r.hasState(g) && !consensus.MarkedWrong(filepath.Join(r.path(g), "raft"))
}

// markLost keeps the next replica of g from taking the Raft id of an earlier one.
func (r *replicas) markLost(g dc.GroupID) error {
	err := consensus.MarkLost(filepath.Join(r.path(g), "raft"))
	if err == nil {
		err = errors.Join(fsync.Path(r.path(g)), fsync.Path(r.dir))
	}
	return dc.Wrap(err, "mark replica as lost", g.String())
}

// checkBlocks has the data groups look for the copies that this node has lost.
func (n *Node) checkBlocks(ctx context.Context) {
	s := n.history.durable.Load()
	if !s.BlocksUnchecked {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var err error
	done := n.isWorker() // it has no blocks
	if !done {
		done, err = n.trees.store.Recount(ctx, time.UnixMilli(s.FoundMs))
	}
	if done {
		err = n.history.change(func(s *dcpb.History) bool { s.BlocksUnchecked = false; return true })
	}
	if err != nil {
		n.log.Debug("scan for missing blocks", "err", err)
	}
}

// notices are this node's lines in a status.
func (n *Node) notices() []string {
	if why := n.space.state.Load().shortage; why != "" {
		return append(n.copyNotices(), why)
	}
	return n.copyNotices()
}

// copyNotices say that this node was started from an old copy, or a second time.
func (n *Node) copyNotices() (lines []string) {
	s := n.history.durable.Load()
	if found := time.UnixMilli(s.FoundMs); len(s.Suspended) > 0 || time.Since(found).Abs() < noticeLife {
		line := fmt.Sprintf("started from an old copy of its directory, as %s noticed at %s",
			dc.NodeID(s.Witness), found.UTC().Format(time.RFC3339))
		if len(s.Suspended) > 0 {
			names := n.directory.groupNames(s.Suspended[:min(len(s.Suspended), maxNoticeGroups)])
			if more := len(s.Suspended) - len(names); more > 0 {
				names = append(names, fmt.Sprintf("%d more", more))
			}
			line += "; suspended until their groups have a leader: " + strings.Join(names, ", ")
		}
		lines = append(lines, line)
	}
	if t := n.greeter.twin.Load(); t != nil && time.Since(t.at) < noticeLife {
		lines = append(lines, fmt.Sprintf("a second daemon with its identity, at %s, was refused at %s",
			t.address, t.at.UTC().Format(time.RFC3339)))
	}
	return lines
}

// announce wakes those who wait for a change of the map.
func (d *directory) announce() {
	d.mu.Lock()
	defer d.mu.Unlock()
	close(d.changed)
	d.changed = make(chan struct{})
}

// endStream has the directory choose the source of its map again.
func (d *directory) endStream() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.resync != nil {
		d.resync()
	}
}

func (d *directory) groupNames(ids []uint64) (names []string) {
	for _, id := range ids {
		name := dc.GroupID(id).String()
		if rec, ok := d.group(dc.GroupID(id)); ok {
			name = rec.Name
		}
		names = append(names, name)
	}
	return names
}
