package client

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
)

// A dataGroup is what this node has of one data group. One that is never asked costs a few empty maps.
type dataGroup struct {
	d      *Data
	number int
	name   string
	cache  *holder.Cache
	leases *holder.Files

	used, inodes atomic.Int64 // as it last told
}

func (g *dataGroup) init(d *Data, number int) {
	g.d, g.number, g.name = d, number, dc.KindData+"/"+strconv.Itoa(number)
	g.leases = holder.NewFiles(holder.FilesConfig{
		Node: d.c.Node(), Session: d.session, Clock: d.cfg.Clock, Mount: g,
		Stream: g.leader(d.c.Stream), Query: g.leader(d.c.Query),
		Apart: func(ino file.Ino) bool { return d.GroupOfInode(ino) != number || d.overlayOf(ino) != nil },
	})
	g.cache = g.leases.Cache
}

// find gives the group's id. Whoever has its number has that from another group, so it exists, and this node is about to hear of it.
func (g *dataGroup) find(ctx context.Context) (dc.GroupID, error) {
	for {
		id, err := g.d.c.Group(g.name)
		if err == nil {
			g.d.places.atLeast(g.number + 1)
		}
		if dc.KindOf(err) != dc.NotFound {
			return id, err
		}
		if !retry.Sleep(ctx, retry.Around(maxBackoff)) {
			return 0, dc.Errorf(dc.KindOf(ctx.Err()), "find group", g.name, "this node does not know the group yet")
		}
	}
}

// query runs a read on the group's leader.
func (g *dataGroup) query(ctx context.Context, call dataCall) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	id, err := g.find(ctx)
	if err != nil {
		return err
	}
	return g.d.c.Query(ctx, id, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		return call(ctx, dcpb.NewDataClient(cc), h)
	})
}

// patiently is query for a call that may take all of ctx's time: query would begin it anew every few seconds, and never end it.
func (g *dataGroup) patiently(ctx context.Context, call dataCall) error {
	id, err := g.find(ctx)
	if err != nil {
		return err
	}
	return persist(ctx, func(ctx context.Context) error {
		return g.d.c.Stream(ctx, id, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			return call(ctx, dcpb.NewDataClient(cc), h)
		})
	})
}

// state asks the group what it holds, and takes in what it knows of the others.
func (g *dataGroup) state(ctx context.Context, slots bool) (out *dcpb.DataSpaceReply, err error) {
	err = g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Space(ctx, &dcpb.DataSpaceRequest{Header: h, Slots: slots})
		return err
	})
	if err == nil {
		g.d.places.atLeast(int(out.Groups))
		g.d.places.learnSplits(out.Splits) // first, or inodes would seem to have left with their former slot
		g.d.places.learn(out.Places)
		g.used.Store(out.Used)
		g.inodes.Store(out.Inodes)
	}
	return out, err
}

// slotPlaces is what this node has heard of where slots are. It may be behind: a group refuses what it has not, and knows where that went.
type slotPlaces struct {
	groups atomic.Int32 // there are at least so many

	mu     sync.Mutex // of replacing moved and splits
	splits atomic.Pointer[file.Splits]
	moved  atomic.Pointer[map[uint16]*dcpb.DataSlot]
}

func (p *slotPlaces) count() int { return max(int(p.groups.Load()), 1) }

func (p *slotPlaces) atLeast(groups int) {
	for was := p.groups.Load(); int(was) < groups && !p.groups.CompareAndSwap(was, int32(groups)); was = p.groups.Load() {
	}
}

func (p *slotPlaces) learn(places []*dcpb.DataSlot) {
	if len(places) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	moved := map[uint16]*dcpb.DataSlot{}
	if was := p.moved.Load(); was != nil {
		moved = maps.Clone(*was)
	}
	for _, s := range places {
		if s.Epoch > moved[uint16(s.Slot)].GetEpoch() {
			moved[uint16(s.Slot)] = s
		}
	}
	p.moved.Store(&moved)
}

// GroupOf gives the number of the group that has a slot, as far as this node knows. It does not block.
func (d *Data) GroupOf(slot uint16) int {
	if moved := d.places.moved.Load(); moved != nil {
		if s := (*moved)[slot]; s != nil {
			return int(s.Group)
		}
	}
	return file.FirstGroup(slot)
}

// first is data/0, which knows how many groups there are, and has the locks of all files.
func (d *Data) first() *dataGroup { return &d.groups[0] }

func (d *Data) cacheOf(ino file.Ino) *holder.Cache { return d.groups[d.GroupOfInode(ino)].cache }

// follow runs call, at least once, on the group that has an inode, and again as long as that answers dc.WrongEpoch: then nothing was done, nor will be under that request id.
func (d *Data) follow(ctx context.Context, ino file.Ino, call func(context.Context, *dataGroup) error) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	backoff := retry.Backoff{First: time.Millisecond, Max: maxBackoff / 4, Jitter: retry.Around}
	for {
		slot := d.SlotOf(ino)
		g := &d.groups[d.GroupOf(slot)]
		err := call(ctx, g)
		if dc.KindOf(err) != dc.WrongEpoch {
			return err
		}
		state, stateErr := g.state(ctx, false)
		if stateErr != nil {
			return stateErr
		}
		// A group knows how its slots came about, unless a recovery has lost a split that this node had heard of.
		if d.SlotOf(ino) == slot && file.Splits(state.Splits).SlotOf(ino) != slot {
			d.places.forgetSplit(slot)
		}
		if d.GroupOfInode(ino) == g.number && !backoff.Wait(ctx) {
			return dc.Errorf(dc.KindOf(ctx.Err()), "", "", "%s: %v; does another data group lack a leader? see dcctl status", g.name, err)
		}
	}
}

// each runs fn for the groups from one up to another, all at once.
func (d *Data) each(from, to int, fn func(*dataGroup) error) error {
	errs := make([]error, to)
	var wg sync.WaitGroup
	for i := from; i < to; i++ {
		wg.Go(func() { errs[i] = fn(&d.groups[i]) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// eachKnown runs fn for the groups that this node knows of, and then for those that it has heard of meanwhile.
func (d *Data) eachKnown(fn func(*dataGroup) error) error {
	var errs []error
	for from, to := 0, d.places.count(); from < to; from, to = to, d.places.count() {
		errs = append(errs, d.each(from, to, fn))
	}
	return errors.Join(errs...)
}

// A blockAnswer says how many slots had left the group that gave it.
type blockAnswer interface{ GetReleased() uint64 }

// askEveryGroup asks every group about blocks. A slot could leave one that is asked late for one that was asked early, and its blocks would seem to be nobody's: so
// answers count only if no slot has left any group since a moment before the first.
func askEveryGroup[A blockAnswer](ctx context.Context, d *Data, call func(context.Context, dcpb.DataClient, *dcpb.Header) (A, error)) ([]A, error) {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	for {
		before, err := d.Groups(ctx, false)
		if err != nil {
			return nil, err
		}
		answers := make([]A, len(before))
		var moved atomic.Bool
		err = d.each(0, len(before), func(g *dataGroup) error {
			return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
				if answers[g.number], err = call(ctx, s, h); err == nil && answers[g.number].GetReleased() != before[g.number].Released {
					moved.Store(true)
				}
				return err
			})
		})
		if err != nil || !moved.Load() {
			return answers, err
		}
	}
}
