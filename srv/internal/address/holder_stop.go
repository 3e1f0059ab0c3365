package address

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/storage/command"
)

const (
	// leavePause is the time between two reports of a node that waits for the leader to take its addresses away.
	leavePause = 20 * time.Millisecond
	// suspendTimeout is enough for an election, and leaves most of a stop's time to the other trees.
	suspendTimeout = 3 * time.Second
)

// named tells whether the node's map has it as the holder of an address.
func (h *Holder) named() bool {
	return slices.ContainsFunc(h.cfg.Addresses(), func(a *command.MetaAddress) bool {
		return dc.NodeID(a.Holder) == h.cfg.Node
	})
}

// Suspend gets leases that outlast a restart of the daemon, and renews none afterwards. If no leader answers, the
// addresses stay for the rest of their short leases.
func (h *Holder) Suspend(ctx context.Context) {
	h.stopping.Store(true)
	ctx, cancel := context.WithTimeout(ctx, suspendTimeout)
	defer cancel()
	for news := h.mayHold(); news; { // the leader must also hear of an address that it has just asked for
		var err error
		_, news, err = h.round(ctx, true)
		if err != nil {
			h.cfg.Log.Warn("the floating addresses may not outlast this restart", "err", err)
		}
	}
}

// mayHold allows for an assignment that has not reached the node's map yet.
func (h *Holder) mayHold() bool { return h.active.Load() || len(h.cfg.Addresses()) > 0 }

// Leave hands the node's addresses over, and drops those that the leader has not asked for in time. It may be repeated.
func (h *Holder) Leave(ctx context.Context) {
	h.stopping.Store(true)
	h.leaving.Store(true)
	asking, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	for busy := h.mayHold(); busy; {
		var news bool
		busy, news, _ = h.round(asking, false)
		busy = busy && (news || retry.Sleep(asking, leavePause))
	}
	h.turn <- struct{}{} // a round ends within roundTimeout
	h.ended = true
	for _, g := range h.holdings {
		if g.link != "" {
			_ = h.drop(g, "the daemon is stopping")
		}
	}
	<-h.turn
	h.cfg.Hook.await(ctx)
}
