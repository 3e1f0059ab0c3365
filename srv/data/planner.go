package data

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Fleet is the data groups as the planner sees and changes them. client.Data is one.
type Fleet interface {
	// IsFirst tells data/0 from a new group, whose state is as empty.
	IsFirst(g dc.GroupID) bool
	// Room tells how many nodes could take a new group, and how many groups, from data/0 on, have all their replicas.
	Room(ctx context.Context) (nodes, whole int, err error)
	Groups(ctx context.Context, slots bool) ([]*dcpb.DataSpaceReply, error)
	Weigh(ctx context.Context, group int, inodes bool) (*dcpb.DataWeighReply, error)
	Grow(ctx context.Context, groups int) error
	TryMove(ctx context.Context, slot, from, to int) error
}

// PlannerConfig says how groups are made and slots moved without an operator (docs/design/files.md#planner). Without Fleet they are not.
type PlannerConfig struct {
	Fleet Fleet
	// Allowed says dc.Unsupported while some node of the cluster knows no planner. Default: all do.
	Allowed func() error
	// Busy is the calls a second from which a group gives slots away, and a slot its new directories. Default file.BusyGroup.
	Busy float64
	// Large is how many inodes more than another make it do so. Default file.LargeGroup.
	Large int64
	// Full is the file.Weight for which a group is added. Default file.GroupWeight.
	Full int64
}

func (c PlannerConfig) full() int64 { return cmp.Or(c.Full, file.GroupWeight) }

func (c PlannerConfig) busy() float64 { return cmp.Or(c.Busy, file.BusyGroup) }

func (c PlannerConfig) allowed() error {
	if c.Allowed == nil {
		return nil
	}
	return c.Allowed()
}

const (
	sizesEvery    = 15 * time.Minute
	rest          = 30 * time.Minute // of a slot that was moved or tried, of one that was hot, and after groups could not be made
	warmFor       = 26 * time.Hour   // after a slot was in use: until a daily job has run again
	spreadTimeout = 2 * time.Minute
	countTimeout  = 10 * time.Minute // for each inodesPerTimeout of a group
	moveTimeout   = 24 * time.Hour   // each step has its own, too

	inodesPerTimeout = 4_000_000
)

// A planner is one term's. Only run's goroutine uses what is not under mu.
type planner struct {
	cfg     PlannerConfig
	log     *slog.Logger
	r       replica.Replica
	applied func() uint64 // grows when the state may have changed
	splits  func() bool   // tells whether the format has splits

	read     uint64 // applied when off and share were read: a read would keep an idle shard open
	off      bool
	share    data.Share
	weight   int64 // of data/0
	glances  []glance
	moved    map[uint16]time.Time
	warm     map[uint16]time.Time // when slots were last in use
	thwarted time.Time            // when groups could not be made; trying at once again would leave no time for moves
	used     bool                 // there have been calls since sized
	sized    time.Time            // when sizes were last found to need nothing

	mu          sync.Mutex
	doing, last string
	cancel      context.CancelFunc // of the latest change
}

const gathering = "watches load and nodes"

func (s *Service) newPlanner(r replica.Replica, t *term) *planner {
	cfg := s.cfg.Planner
	cfg.Busy, cfg.Large, cfg.Full = cfg.busy(), cmp.Or(cfg.Large, file.LargeGroup), cfg.full()
	return &planner{
		cfg: cfg, log: s.cfg.Log, r: r, applied: t.applied.Load, used: true, doing: gathering,
		moved: map[uint16]time.Time{}, warm: map[uint16]time.Time{},
		splits: func() bool { return s.cfg.Formats.Check(dc.Format014) == nil },
	}
}

// run plans until ctx ends, which calls off a move that is not decided.
func (p *planner) run(ctx context.Context) {
	for retry.Sleep(ctx, loadWindow) {
		if !p.cfg.Fleet.IsFirst(p.r.Group()) {
			continue
		}
		if err := p.step(ctx); err != nil {
			p.glances = nil
			p.say("waits: " + err.Error())
		}
	}
}

// step looks once, and makes the one change that is called for, if any.
func (p *planner) step(ctx context.Context) error {
	if err := p.look(ctx); err != nil {
		return err
	}
	if len(p.glances) < planLooks {
		p.say(gathering)
		return nil
	}
	p.say("nothing to do")
	v := &survey{glances: p.glances, busy: p.cfg.Busy, large: p.cfg.Large, resting: within(p.moved, rest), warm: within(p.warm, warmFor)}
	if p.splits() {
		v.full = p.cfg.Full
	}
	for _, slot := range v.inUse() {
		p.warm[slot] = time.Now()
	}
	if want := v.groupsWanted(); want > p.groups() && p.mayAddGroups() {
		return p.spread(ctx, want)
	}
	if p.groups() > 1 {
		return p.even(ctx, v)
	}
	if v.needsGroup([]int64{p.weight}) && p.mayAddGroups() {
		return p.spread(ctx, 2)
	}
	return nil
}

func (p *planner) mayAddGroups() bool {
	return p.share.GetDirs() != file.SpreadNone && time.Since(p.thwarted) >= rest
}

// within forgets the slots whose time is longer ago than d, and lists the others.
func within(slots map[uint16]time.Time, d time.Duration) []uint16 {
	maps.DeleteFunc(slots, func(_ uint16, at time.Time) bool { return time.Since(at) >= d })
	return slices.Collect(maps.Keys(slots))
}

// even moves a slot for load, or else for size.
func (p *planner) even(ctx context.Context, v *survey) error {
	m, busy := v.shedLoad()
	if !busy && (!p.used || time.Since(p.sized) < sizesEvery) {
		return nil
	}
	all, err := p.calm(ctx)
	switch {
	case err != nil:
		return err
	case slices.ContainsFunc(all, func(g *dcpb.DataSpaceReply) bool { return int(g.Groups) < len(all) }):
		return p.spread(ctx, len(all)) // one was cut short, and a group gives nothing to those that it has not been told of
	case busy:
		return p.move(ctx, m)
	}
	return p.evenSizes(ctx, v, all)
}

func (p *planner) groups() int { return max(int(p.share.GetGroups()), 1) }

var errPlannerOff = errors.New("it was off a moment ago")

// look adds a glance, or tells why nothing can be planned now.
func (p *planner) look(ctx context.Context) error {
	if at := p.applied(); at != p.read {
		err := p.r.Local(func(rd storage.Reader) error {
			inodes, sizeBytes := data.Usage(rd)
			p.off, p.share, p.weight = data.PlannerOff(rd), data.LoadShare(rd), file.Weight(inodes, sizeBytes)
			return nil
		})
		if err != nil {
			return err
		}
		p.read = at
	}
	if p.off {
		return errPlannerOff
	}
	if err := p.cfg.allowed(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	nodes, whole, err := p.cfg.Fleet.Room(ctx)
	if err != nil {
		return err
	}
	if whole < p.groups() {
		return fmt.Errorf("data/%d has not all its replicas in their places", whole)
	}
	loads, err := p.loads(ctx)
	if err != nil {
		return err
	}
	p.used = p.used || slices.ContainsFunc(loads, func(l map[uint16]float64) bool { return len(l) > 0 })
	p.glances = slices.DeleteFunc(p.glances, func(g glance) bool { return len(g.loads) != len(loads) })
	p.glances = append(p.glances[max(len(p.glances)+1-planLooks, 0):], glance{nodes, loads})
	return nil
}

// loads asks all groups, unless there is only this one.
func (p *planner) loads(ctx context.Context) ([]map[uint16]float64, error) {
	loads := make([]map[uint16]float64, p.groups())
	if len(loads) == 1 {
		return loads, nil
	}
	var all errgroup.Group
	for i := range loads {
		all.Go(func() error {
			out, err := p.cfg.Fleet.Weigh(ctx, i, false)
			if err != nil {
				return err
			}
			if !out.Measured {
				return fmt.Errorf("the leader of data/%d is new, and does not know its load yet", i)
			}
			loads[i] = map[uint16]float64{}
			for _, u := range out.Slots {
				loads[i][uint16(u.Slot)] = u.Load
			}
			return nil
		})
	}
	return loads, all.Wait()
}

// calm reads the groups' states, and fails if those forbid a change. It comes right before each.
func (p *planner) calm(ctx context.Context) ([]*dcpb.DataSpaceReply, error) {
	all, err := p.cfg.Fleet.Groups(ctx, false)
	switch {
	case err != nil:
		return nil, err
	case all[0].PlannerOff:
		return nil, errPlannerOff
	case len(all) != p.groups():
		return nil, errors.New("groups have just been added")
	}
	for i, g := range all {
		if g.Moving != "" {
			return nil, fmt.Errorf("data/%d moves %s", i, g.Moving)
		}
	}
	return all, nil
}

func (p *planner) spread(ctx context.Context, groups int) error {
	return p.change(ctx, fmt.Sprintf("spread new directories over %d groups", groups), spreadTimeout, func(ctx context.Context) error {
		err := p.cfg.Fleet.Grow(ctx, groups)
		if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
			p.thwarted = time.Now()
		}
		return err
	})
}

func (p *planner) move(ctx context.Context, m shift) error {
	return p.change(ctx, fmt.Sprintf("move slot %d from data/%d to data/%d, for its %s", m.slot, m.from, m.to, m.why), moveTimeout, func(ctx context.Context) error {
		defer func() { p.moved[m.slot] = time.Now() }()
		return p.cfg.Fleet.TryMove(ctx, int(m.slot), m.from, m.to)
	})
}

// change makes one. What was seen before it says nothing about afterwards, whatever became of it.
func (p *planner) change(ctx context.Context, what string, limit time.Duration, do func(context.Context) error) error {
	attempt, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	p.mu.Lock()
	p.cancel = cancel // before calm: what turns the planner off is either seen there, or finds this
	p.mu.Unlock()
	if _, err := p.calm(attempt); err != nil {
		return err
	}
	p.say("under way: " + what)
	began, outcome := time.Now(), "done"
	err := do(attempt)
	if !errors.Is(attempt.Err(), context.Canceled) {
		unattended.Files.Report(ctx, p.log, "make the changes of the data planner", err)
	}
	if err == nil {
		p.log.Info("the data planner made a change", "what", what, "took", time.Since(began))
	} else if outcome = err.Error(); !errors.Is(attempt.Err(), context.Canceled) {
		p.log.Warn("the data planner could not make a change", "what", what, "err", err)
	}
	p.glances, p.used, p.sized = nil, true, time.Time{}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.doing, p.last = gathering, fmt.Sprintf("%s: %s: %s", time.Now().UTC().Format(time.RFC3339), what, outcome)
	return nil
}

func (p *planner) say(doing string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.doing = doing
}

// callOff ends the change that is under way, if any.
func (p *planner) callOff() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cancel != nil {
		p.cancel()
	}
}

// Planner tells what the planner does, after turning it on or off if that is asked for. Off calls off a change that is not decided.
func (s *Service) Planner(ctx context.Context, q *dcpb.DataPlannerRequest) (*dcpb.DataPlannerReply, error) {
	r, err := s.admitDaemon("data planner", q.Header)
	if err != nil {
		return nil, err
	}
	if q.Off != nil {
		if err := s.cfg.Planner.allowed(); err != nil {
			return nil, err
		}
		op := &command.DataCommand_Planner{Planner: &command.DataPlanner{Off: *q.Off, Founding: q.Founding}}
		_, err := propose(ctx, r, rpc.RequestID(q.Header), &command.DataCommand{Version: data.PlannerVersion, Op: op})
		if t := s.leaders.Of(r.Group()); *q.Off && t != nil && t.planner != nil { // also if the outcome is unknown
			t.planner.callOff()
		}
		if err != nil {
			return nil, err
		}
	}
	out := &dcpb.DataPlannerReply{}
	if t := s.leaders.Of(r.Group()); t != nil && t.planner != nil {
		t.planner.mu.Lock()
		out.Doing, out.Last = t.planner.doing, t.planner.last
		t.planner.mu.Unlock()
	}
	return out, r.View(ctx, func(rd storage.Reader) error {
		out.Off, out.Groups = data.PlannerOff(rd), max(data.LoadShare(rd).GetGroups(), 1)
		return nil
	})
}
