package replace

import (
	"context"
	"sync"
	"time"

	"missingos/srv/dc"
)

const (
	// Grace is how long a new leader gives the writers of replacements to find it. It covers a client's longest backoff.
	Grace = 500 * time.Millisecond
	// recently is how long before a change of leader a write may have been a step of a replacement that goes on.
	recently = 3 * time.Second
)

// Handovers makes up for the records that are lost with a leader. If a group was written just before this node came
// to lead it, readers wait for [Grace], in which each replacement that goes on is recorded again by its next write.
// The zero value is ready for use.
type Handovers struct {
	mu     sync.Mutex
	groups map[dc.GroupID]Handover
}

// A Handover is a group's latest change of leader. The zero value is one that is over.
type Handover struct {
	followed time.Time // when this node last applied an entry of another leader
	until    time.Time // zero: it has not led since
}

// Followed notes that this node has applied an entry of g while it did not lead.
func (h *Handovers) Followed(g dc.GroupID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.groups == nil {
		h.groups = map[dc.GroupID]Handover{}
	}
	h.groups[g] = Handover{followed: time.Now()}
}

// Leading returns the handover of a group that this node leads. The first call begins its grace.
func (h *Handovers) Leading(g dc.GroupID) Handover {
	h.mu.Lock()
	defer h.mu.Unlock()
	x, ok := h.groups[g]
	if !ok {
		return x
	}
	now := time.Now()
	if x.until.IsZero() && now.Sub(x.followed) < recently {
		x.until = now.Add(Grace)
		h.groups[g] = x
	}
	if !now.Before(x.until) {
		delete(h.groups, g)
		return Handover{}
	}
	return x
}

// Unfinished reports whether a value last written at mtimeMs may be part of a replacement that is not recorded.
func (x Handover) Unfinished(mtimeMs int64) bool {
	return !x.until.IsZero() && mtimeMs > x.followed.Add(-recently).UnixMilli()
}

// Wait returns when the grace is over.
func (x Handover) Wait(ctx context.Context) error {
	if x.until.IsZero() {
		return nil
	}
	return await(ctx, []chan struct{}{nil}, time.After(time.Until(x.until)))
}
