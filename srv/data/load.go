package data

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	// loadWindow is over how long calls are counted.
	loadWindow = 15 * time.Second
	// callsPerSpread is for how many calls of a hot slot one new directory leaves it: that takes three commands for one, and must not become the load.
	callsPerSpread = 32
)

// load counts the calls that a leader has served, by slot. Windows end when somebody looks, so that it costs nothing while nobody calls.
type load struct {
	mu        sync.Mutex
	began     time.Time // of the window
	now, last map[uint16]int
	measured  bool    // a window has ended
	busy      float64 // see PlannerConfig
	heats     map[uint16]heat
}

// A heat is what is known of a slot that was busy all by itself (docs/design/files.md#hot-slots).
type heat struct {
	windows int       // in a row, up to the last
	until   time.Time // it is hot, from planLooks windows on
	quota   int       // of new directories that leave it in a window
	spent   int       // in this one
}

// served counts a call about a slot. What leaders do for each other or by themselves has no header, and does not count.
func (s *Service) served(h *dcpb.Header, slot uint16) {
	t := s.leaders.Of(dc.GroupID(h.GetGroup()))
	if t == nil {
		return
	}
	l := &t.load
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rollLocked(); l.now == nil {
		l.now = map[uint16]int{}
	}
	l.now[slot]++
}

// subject gives the inode by which a caller has sent a change to this group.
func subject(c *command.DataCommand, share data.Share) file.Ino {
	if r := c.GetRename(); r != nil && !share.Owns(file.Ino(r.Parent)) {
		return file.Ino(r.NewParent)
	}
	return file.Ino(cmp.Or(
		c.GetMake().GetParent(), c.GetLink().GetParent(), c.GetUnlink().GetParent(), c.GetRename().GetParent(), c.GetSetAttr().GetIno(),
		c.GetCommit().GetIno(), c.GetAppend().GetIno(), c.GetClone().GetTo(), c.GetSetXattr().GetIno(), c.GetRemoveXattr().GetIno(),
		c.GetDisk().GetIno(),
	))
}

func (l *load) rollLocked() {
	ended := time.Since(l.began) / loadWindow
	if ended == 0 {
		return
	}
	l.last, l.now, l.began, l.measured = l.now, nil, l.began.Add(ended*loadWindow), true
	if ended > 1 {
		l.last = nil
	}
	heats := map[uint16]heat{}
	for slot, h := range l.heats {
		if l.began.Before(h.until) {
			heats[slot] = heat{until: h.until, quota: h.quota}
		}
	}
	for slot, calls := range l.last {
		if float64(calls) < l.busy*loadWindow.Seconds() {
			continue
		}
		h := heats[slot]
		if h.windows = l.heats[slot].windows + 1; h.windows >= planLooks {
			h.until, h.quota = l.began.Add(rest), calls/callsPerSpread
		}
		heats[slot] = h
	}
	l.heats = heats
}

// sheds tells whether a new directory is to leave its parent's slot because that is hot, and counts it if so.
func (s *Service) sheds(g dc.GroupID, slot uint16) bool {
	t := s.leaders.Of(g)
	if t == nil {
		return false
	}
	l := &t.load
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rollLocked()
	h := l.heats[slot]
	if h.spent >= h.quota {
		return false
	}
	h.spent++
	l.heats[slot] = h
	return true
}

// rates gives calls a second in the last window.
func (l *load) rates() (bySlot map[uint16]float64, measured bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rollLocked()
	bySlot = make(map[uint16]float64, len(l.last))
	for slot, calls := range l.last {
		bySlot[slot] = float64(calls) / loadWindow.Seconds()
	}
	return bySlot, l.measured
}

// tellLoad adds the load of a group, and of the slots that are listed.
func (s *Service) tellLoad(h *dcpb.Header, out *dcpb.DataSpaceReply) {
	t := s.leaders.Of(dc.GroupID(h.GetGroup()))
	if t == nil {
		return
	}
	rates, _ := t.load.rates()
	out.Load = total(rates)
	for _, u := range out.Slots {
		u.Load = rates[uint16(u.Slot)]
	}
}

// Weigh tells the planner of slots' load, from memory; or of their inodes, for which it reads them.
func (s *Service) Weigh(ctx context.Context, q *dcpb.DataWeighRequest) (*dcpb.DataWeighReply, error) {
	const op = "weigh slots"
	r, err := s.admitDaemon(op, q.Header)
	if err != nil {
		return nil, err
	}
	if q.Inodes {
		return s.weighSlots(ctx, r)
	}
	t := s.leaders.Of(r.Group())
	if t == nil {
		return nil, dc.Errorf(dc.Unavailable, op, "", "this node no longer leads the group")
	}
	rates, measured := t.load.rates()
	out := &dcpb.DataWeighReply{Measured: measured}
	for _, slot := range slices.Sorted(maps.Keys(rates)) {
		out.Slots = append(out.Slots, &dcpb.DataSlotUse{Slot: uint32(slot), Load: rates[slot]})
	}
	return out, nil
}
