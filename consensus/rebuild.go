package consensus

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/dc/retry"
)

// A replica whose content is wrong is rebuilt: its log and its votes are right, only what it made of the log is not. So it stays a member, stops
// answering from its state, hands over the leadership if it has it, sets what it has aside, pulls the state of a replica that is right, and goes on
// applying the log from there. All of this is done on Raft's apply goroutine, in the place of an entry or a snapshot: nothing is applied meanwhile,
// and a replica that is elected while it is rebuilt hands over again. It has to stand, for its log may be the longest.

// An asideSetter is a StateMachine that keeps the state which the next Restore replaces, for people to look at.
type asideSetter interface {
	// SetAside returns where the state will be.
	SetAside() (path string, err error)
}

const (
	rebuildRetry    = time.Second // after a failed attempt; doubled up to rebuildMaxRetry
	rebuildMaxRetry = 30 * time.Second
)

// wrong is what is known of a replica whose content is wrong.
type wrong struct {
	Why  string      `json:"why"`
	From []dc.NodeID `json:"from,omitempty"` // that are right; empty: any
	// Unreadable says that nothing is known against the content itself: the replica has only failed to read it.
	Unreadable bool `json:"unreadable,omitempty"`
}

// wrongFile is in the directory of a replica that is to be rebuilt.
const wrongFile = "WRONG"

// MarkWrong has the replica whose directory is dir (GroupConfig.Dir) rebuilt when it is opened, from nodes that are right (empty: any other member). Its
// state machine may have lost everything.
func MarkWrong(dir, why string, from []dc.NodeID) error {
	return (&wrong{Why: why, From: from}).save(dir)
}

func (w *wrong) save(dir string) error {
	b, err := json.Marshal(w)
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err == nil {
		err = fsync.WriteFile(filepath.Join(dir, wrongFile), b)
	}
	return err
}

// MarkedWrong tells whether MarkWrong was called for dir and the replica is not rebuilt yet.
func MarkedWrong(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, wrongFile))
	return err == nil
}

// readWrong finds the mark; nil if there is none.
func readWrong(dir string) (*wrong, error) {
	path := filepath.Join(dir, wrongFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	w := &wrong{}
	if json.Unmarshal(b, w) != nil || w.Why == "" {
		w = &wrong{Why: path + " exists, but its content is damaged"}
	}
	return w, nil
}

// Rebuild has this replica's content fetched anew from nodes that are right (empty: any other member), in the background. It is refused for a group
// that has no other member.
func (g *Group) Rebuild(why string, from []dc.NodeID) error {
	return g.markForRebuild(&wrong{Why: why, From: from})
}

// RebuildUnreadable is Rebuild for a replica that has failed to read its files, and has changed nothing on account of
// that. If the files can be read again before another replica has supplied a state, [Group.KeepState] may be used.
func (g *Group) RebuildUnreadable(why string) error {
	return g.markForRebuild(&wrong{Why: why, Unreadable: true})
}

// Unreadable tells whether the replica waits to be rebuilt, and only because of RebuildUnreadable.
func (g *Group) Unreadable() bool {
	w := g.wrong.Load()
	return w != nil && w.Unreadable
}

// KeepState withdraws RebuildUnreadable from a closed replica, and does nothing to any other. The replica then opens as
// if its process had been killed just before the failed read.
func (g *Group) KeepState() error {
	if g.ctx.Err() == nil || !g.Unreadable() {
		return nil
	}
	return errors.Join(os.RemoveAll(filepath.Join(g.cfg.Dir, wrongFile)), fsync.Path(g.cfg.Dir))
}

func (g *Group) markForRebuild(w *wrong) error {
	if len(g.otherVoters()) == 0 {
		return dc.Errorf(dc.Invalid, "rebuild", g.cfg.ID.String(), "the group has no other replica to be rebuilt from")
	}
	if fresh, err := g.setWrong(w); !fresh {
		return err // it is being rebuilt
	} else if err != nil { // it is rebuilt all the same, unless the process ends first
		g.log.Error("cannot record on disk that the replica is wrong", "err", err)
	}
	g.log.Error("REPLICA IS WRONG: it is out of service and is being rebuilt from another replica", "why", w.Why)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.closed {
		g.wg.Go(g.seeRebuilt)
	}
	return nil
}

// setWrong records w in memory and on disk, and tells whether the replica was right until now. Of the later reasons it
// records only one that forbids keeping the state.
func (g *Group) setWrong(w *wrong) (fresh bool, err error) {
	g.marking.Lock()
	defer g.marking.Unlock()
	old := g.wrong.Load()
	if old != nil && (!old.Unreadable || w.Unreadable) {
		return false, nil
	}
	g.wrong.Store(w)
	return old == nil, w.save(g.cfg.Dir)
}

func (g *Group) clearWrong() error {
	g.marking.Lock()
	defer g.marking.Unlock()
	defer g.wrong.Store(nil)
	return errors.Join(os.Remove(filepath.Join(g.cfg.Dir, wrongFile)), fsync.Path(g.cfg.Dir))
}

// Rebuilding tells why the replica is being rebuilt; empty if it is not.
func (g *Group) Rebuilding() string {
	if w := g.wrong.Load(); w != nil {
		return w.Why
	}
	return ""
}

// seeRebuilt brings Raft's apply goroutine to rebuild, whether or not there is anything to apply.
func (g *Group) seeRebuilt() {
	g.stepAsideIfUnfit()
	backoff := retry.Backoff{First: 200 * time.Millisecond, Max: rebuildMaxRetry}
	for g.ctx.Err() == nil && g.wrong.Load() != nil {
		// Either comes to fsm.rebuild: a snapshot unless nothing was applied since the start, an entry if somebody leads.
		_ = g.answer(g.raft.Snapshot())
		if leader, _ := g.Leader(); leader != 0 && leader != g.host.cfg.Node && g.wrong.Load() != nil {
			ctx, cancel := context.WithTimeout(g.ctx, 5*time.Second)
			_, _ = g.host.transport.Compare(ctx, leader, g.cfg.ID, true)
			cancel()
		}
		backoff.Wait(g.ctx)
	}
}

// rebuild replaces the content if it is wrong. It runs on the apply goroutine and returns false only if the group closes before it is right. The state
// will be that after entry atLeast or a later one.
func (f *fsm) rebuild(atLeast uint64) bool {
	g := f.g
	w := g.wrong.Load()
	if w == nil {
		return true
	}
	if a, ok := g.cfg.Machine.(asideSetter); ok && g.cfg.Machine.Applied() > 0 {
		if path, err := a.SetAside(); err != nil {
			g.log.Warn("cannot quarantine the wrong state", "err", err)
		} else {
			g.log.Info("the wrong state is kept for inspection", "path", path)
		}
	}
	backoff := retry.Backoff{First: rebuildRetry, Max: rebuildMaxRetry}
	for {
		wait := backoff.Next()
		if wait == rebuildMaxRetry {
			w = &wrong{Why: w.Why} // those who were right then may be gone: any other member
		}
		f.began.Store(0) // it takes long, which is not a stall
		err := g.refetch(w, max(atLeast, f.index()))
		if err == nil {
			break
		}
		g.log.Error("cannot rebuild the replica yet", "why", w.Why, "err", err)
		if !retry.Sleep(g.ctx, wait) {
			return false
		}
	}
	f.stamp(g.cfg.Machine.Clock())
	f.reached(uint64(g.cfg.Machine.Applied()))
	if err := g.clearWrong(); err != nil {
		g.log.Warn("cannot remove the mark of a wrong replica: it will be rebuilt again at the next start", "err", err)
	}
	g.log.Info("replica rebuilt", "index", uint64(g.cfg.Machine.Applied()))
	return true
}

// refetch pulls the state of another replica over this one's.
func (g *Group) refetch(w *wrong, atLeast uint64) error {
	from := w.From
	if len(from) == 0 {
		from = g.sources(0)[1:]
	}
	from = slices.DeleteFunc(slices.Clone(from), func(n dc.NodeID) bool { return n == g.host.cfg.Node })
	p := &puller{g: g, manifest: manifest{Version: manifestVersion, Group: g.cfg.ID, Index: atLeast}, sources: from}
	return p.run()
}

// condemn tells those who differ from the majority to be rebuilt from those who do not.
func (g *Group) condemn(ctx context.Context, c *Compared) {
	var right []dc.NodeID
	var sum string
	for _, r := range c.Replicas {
		if r.Err == nil && !slices.Contains(c.Differ, r.Node) {
			right, sum = append(right, r.Node), hex.EncodeToString(r.Sum)
		}
	}
	for _, n := range c.Differ {
		why := "after entry " + strconv.FormatUint(uint64(c.Index), 10) + " its content is not " + sum + ", which " + nodesText(right) + " have"
		var err error
		if n == g.host.cfg.Node {
			err = g.Rebuild(why, right)
		} else {
			err = g.host.transport.Rebuild(ctx, n, &transport.RebuildRequest{
				Group: uint64(g.cfg.ID), Why: why, Sources: dc.ConvertIDs[uint64](right),
			})
		}
		if err != nil {
			g.log.Error("cannot rebuild a replica that differs from the majority", "node", n.String(), "err", err)
		}
	}
}

func nodesText(nodes []dc.NodeID) string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = n.String()
	}
	return strings.Join(names, ", ")
}
