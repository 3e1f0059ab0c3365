package consensus

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// A Pause holds back the proposals of a leader. They wait in its queue, and none is refused. Entries that Raft already
// has are committed as usual. See docs/design/backup.md#the-cut.
type Pause struct {
	g     *Group
	term  uint64
	limit time.Duration
	timer *time.Timer // whoever stops it, or else its function, gives back the proposer's turn
}

// Pause returns when no further command will be handed to Raft until the pause ends, which it does by itself after
// limit. The error is dc.NotLeader if this replica does not lead.
func (g *Group) Pause(ctx context.Context, limit time.Duration) (*Pause, error) {
	lead, ok := g.leading()
	if !ok {
		return nil, g.notLeader("pause")
	}
	select {
	case g.prop.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, dc.Errorf(dc.Busy, "pause", g.cfg.ID.String(), "the leader is too busy, or paused already")
	}
	return &Pause{g: g, term: lead.term, limit: limit, timer: time.AfterFunc(limit, func() { <-g.prop.turn })}, nil
}

// Resume ends the pause, if it has not ended.
func (p *Pause) Resume() {
	if p.timer.Stop() {
		<-p.g.prop.turn
	}
}

// Mark ends the pause by appending an entry without commands, and returns its index when it is applied here. Success
// proves that the log before that entry has only commands that were proposed before the pause, and all that any leader
// had committed when Mark was called.
func (p *Pause) Mark(ctx context.Context) (dc.Index, error) {
	g := p.g
	if !p.timer.Stop() {
		return 0, dc.Errorf(dc.Again, "pause", g.cfg.ID.String(), "the pause has ended after its limit of %v", p.limit)
	}
	f := g.prop.send(nil)
	<-g.prop.turn
	index, err := g.marked(ctx, f)
	if err == nil && g.raft.CurrentTerm() != p.term {
		return 0, dc.Errorf(dc.Again, "pause", g.cfg.ID.String(), "the group has had an election during the pause")
	}
	return index, err
}

// AnnounceCommit makes the followers apply what is committed now. In an idle group they would take seconds to hear of
// it. It appends an entry without commands.
func (g *Group) AnnounceCommit(ctx context.Context) error {
	retry.Sleep(ctx, g.host.cfg.Timing.Rest) // followers take note of commits only that often
	_, err := g.mark(ctx)
	return err
}
