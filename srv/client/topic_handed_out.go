package client

import (
	"context"
	"maps"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// Deliveries whose ids were given to programs belong to no open file, and may be settled on any node. A node therefore
// remembers only which holders have taken from which groups, and the leader finds their leases.

const (
	handedOutName = "topics/handed-out" // in the handover.State
	// A stopping daemon extends for so long and so many at a time. Without a leader no lease runs out.
	outlastTimeout = 3 * time.Second
	outlastWorkers = 64
)

// nodeHolder marks the deliveries that this process hands out to others than tasks.
var nodeHolder = 1 + rand.Uint32N(math.MaxUint32)

type takerID struct {
	groupName
	holder uint32
}

// A taker is a holder that may have leases in a group.
type taker struct {
	Topic      Descriptor
	Group      string
	Holder     uint32
	By         dc.Principal
	Visibility time.Duration
	Left       time.Duration // until, for the next daemon

	until time.Time
}

type handedOut struct {
	mu     sync.Mutex
	takers map[takerID]*taker
}

// HandsOut says that the consumer's deliveries are settled by others, and has [Topics.Suspend] extend them. It must be
// called before the first take.
func (c *Consumer) HandsOut(visibility time.Duration) {
	c.visibility = visibility
	c.SetHolder(nodeHolder)
}

func (c *Consumer) noteHandedOut(ctx context.Context) {
	if c.visibility != 0 {
		by, _ := dc.PrincipalOf(ctx)
		k := taker{Topic: c.d, Group: c.group, Holder: c.holder, By: by, Visibility: c.visibility}
		c.t.handedOut.note(k, c.visibility)
	}
}

func (h *handedOut) note(k taker, lease time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	id, now := takerID{groupName{k.Topic.ID, k.Group}, k.Holder}, time.Now()
	known := h.takers[id]
	if known == nil {
		maps.DeleteFunc(h.takers, func(_ takerID, old *taker) bool { return now.After(old.until) })
		if h.takers == nil {
			h.takers = map[takerID]*taker{}
		}
		known = new(taker)
		h.takers[id] = known
	}
	k.until = now.Add(max(lease, known.until.Sub(now)))
	*known = k
}

// noteExtension counts for all takers of the group, since an id does not tell its holder.
func (h *handedOut) noteExtension(g groupName, lease time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	for id, k := range h.takers {
		if id.groupName == g {
			k.until = now.Add(max(lease, k.Visibility, k.until.Sub(now)))
		}
	}
}

func (h *handedOut) list() (takers []taker) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, k := range h.takers {
		if k.Left = time.Until(k.until); k.Left > 0 {
			k.By.Command = strings.ToValidUTF8(k.By.Command, "?")
			takers = append(takers, *k)
		}
	}
	return takers
}

// suspendHandedOut has the leases that were handed out last for at least dc.RestartHold.
func (t *Topics) suspendHandedOut(ctx context.Context, next *handover.State) error {
	takers := t.handedOut.list()
	if len(takers) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, outlastTimeout)
	defer cancel()
	var workers errgroup.Group
	workers.SetLimit(outlastWorkers)
	for _, k := range takers {
		c := t.Consumer(k.Topic, k.Group)
		c.SetHolder(k.Holder)
		workers.Go(func() error { return c.settleAll(dc.WithPrincipal(ctx, k.By), TopicExtend, dc.RestartHold) })
	}
	_ = workers.Wait() // at worst a message is delivered again
	return handover.Put(next, handedOutName, takers)
}

// resumeHandedOut lets a long lease outlast the next restart too.
func (t *Topics) resumeHandedOut(from *handover.State) {
	takers, _ := handover.Take[[]taker](from, handedOutName)
	for _, k := range takers {
		t.handedOut.note(k, k.Left)
	}
}
