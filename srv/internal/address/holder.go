package address

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/leaseclock"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/internal/hostaddr"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

const (
	// roundTimeout bounds the search for a leader, so that the end of a lease is noticed without one.
	roundTimeout = 6 * time.Second
	// announcements is at how many renewals a new holder announces itself. Later it does at every announceEvery-th,
	// for a neighbour that was cut off meanwhile.
	announcements, announceEvery = 5, 30
	// holdTimeout is how long setting a lifetime may take. It is within the margin of leaseclock.
	holdTimeout = 500 * time.Millisecond
	// failureMemory is how long a node refuses an address that its kernel has not taken.
	failureMemory = 10 * time.Second

	whyStopping = "its daemon is stopping"
)

// HolderConfig is what a [Holder] needs. All fields but Hook are required.
type HolderConfig struct {
	Node    dc.NodeID
	Log     *slog.Logger
	Machine Machine
	Hook    *Hook
	// Clock is leaseclock.Now.
	Clock func() time.Duration
	// Renew calls the leader. It calls asking before each attempt.
	Renew func(ctx context.Context, req *pb.RenewRequest, asking func()) (*pb.RenewReply, error)
	// Addresses are those in the node's map.
	Addresses  func() []*command.MetaAddress
	MapChanged func() <-chan struct{}
	// Endpoints tells how the cluster's endpoints, or its service, serve an address here. It must not block.
	Endpoints func(*command.MetaAddress) *pb.Fitness
}

// A Holder has the addresses that the leader grants to this node.
type Holder struct {
	pb.UnimplementedMemberServer
	cfg    HolderConfig
	run    uint64
	woken  chan struct{}
	active atomic.Bool // there are holdings
	// A node that is stopping takes no address. One that is leaving also gives up those that it has.
	stopping, leaving atomic.Bool

	// turn holds a token during a round, and guards the next three.
	turn             chan struct{}
	holdings         map[string]*holding
	suspended, ended bool // by Suspend and Leave

	mu       sync.Mutex
	failures map[string]failure
}

// A holding is one epoch of an address on its holder.
type holding struct {
	record    *command.MetaAddress
	until     time.Duration // of the lease, by Config.Clock
	link      string        // the interface that has the address; empty if none has
	renewals  int           // since the address was added
	released  bool
	shortened uint64
}

type failure struct {
	text string
	at   time.Duration
}

// NewHolder makes a Holder, which does nothing until [Holder.Run] is called.
func NewHolder(cfg HolderConfig) *Holder {
	return &Holder{
		cfg: cfg, run: rand.Uint64() | 1, woken: make(chan struct{}, 1), turn: make(chan struct{}, 1),
		holdings: map[string]*holding{}, failures: map[string]failure{},
	}
}

// Run renews the node's leases until ctx ends. A node that holds nothing makes no calls.
func (h *Holder) Run(ctx context.Context) {
	for woken := h.cfg.Hook.inUse(); ctx.Err() == nil; {
		var due <-chan time.Time
		mapChanged := h.cfg.MapChanged()
		if woken || h.active.Load() || h.named() {
			due, mapChanged = time.After(renewEvery), nil
			_, news, _ := h.round(ctx, false) // after a failure the kernel keeps the addresses for some seconds
			if news {
				continue
			}
		}
		select {
		case <-ctx.Done():
		case <-due:
			woken = false
		case <-mapChanged:
			woken = false
		case <-h.woken:
			woken = true
		}
	}
}

// Notice has the holder report to the leader now, if it holds anything.
func (h *Holder) Notice() {
	if h.active.Load() {
		chans.Wake(h.woken)
	}
}

// Wake implements pb.MemberServer.
func (h *Holder) Wake(_ context.Context, req *pb.WakeRequest) (*pb.Empty, error) {
	if _, err := rpc.Authorize(req.Header, dc.VerbAdmin, ""); err != nil {
		return nil, err
	}
	chans.Wake(h.woken)
	return &pb.Empty{}, nil
}

// Check implements pb.MemberServer.
func (h *Holder) Check(ctx context.Context, req *pb.CheckRequest) (*pb.Fitness, error) {
	if _, err := rpc.Authorize(req.Header, dc.VerbAdmin, ""); err != nil {
		return nil, err
	}
	if req.Address == nil || !prefixOf(req.Address).IsValid() {
		return nil, dc.Errorf(dc.Invalid, "", "", "the request names no address")
	}
	unusable, conflict := h.cfg.Machine.Check(ctx, prefixOf(req.Address), req.Probe)
	fitness := h.fitness(req.Address)
	fitness.Conflict, fitness.Unusable = conflict, cmp.Or(unusable, fitness.Unusable)
	if h.stopping.Load() {
		fitness.Unusable = whyStopping
	}
	return fitness, nil
}

func (h *Holder) fitness(a *command.MetaAddress) *pb.Fitness {
	fitness := h.cfg.Endpoints(a)
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.cfg.Clock()
	maps.DeleteFunc(h.failures, func(_ string, f failure) bool { return now-f.at > failureMemory })
	fitness.Unusable = h.failures[a.Ip].text
	if h.leaving.Load() {
		fitness.Unusable = whyStopping
	}
	return fitness
}

// round reports to the leader and follows its answer. busy says that the node has something to renew or to report, and
// news that the leader should hear the outcome at once.
func (h *Holder) round(ctx context.Context, restarting bool) (busy, news bool, err error) {
	select {
	case h.turn <- struct{}{}:
		defer func() { <-h.turn }()
	case <-ctx.Done():
		return true, false, ctx.Err()
	}
	if h.ended || h.suspended && !restarting { // a short lease would replace the long one
		return false, false, nil
	}
	h.dropExpired()
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	request := &pb.RenewRequest{Run: h.run, Restarting: restarting, Reports: h.reports()}
	var asked time.Duration
	reply, err := h.cfg.Renew(ctx, request, func() { asked = h.cfg.Clock() })
	if err != nil {
		h.dropExpired()
		return true, false, err
	}
	h.suspended = h.suspended || restarting
	h.follow(reply, asked, restarting)
	h.active.Store(len(h.holdings) > 0)
	news = !slices.EqualFunc(request.Reports, h.reports(), func(a, b *pb.Report) bool { return proto.Equal(a, b) })
	return len(h.holdings) > 0, news && len(h.holdings) > 0, nil
}

func (h *Holder) reports() (all []*pb.Report) {
	for _, ip := range slices.Sorted(maps.Keys(h.holdings)) {
		g := h.holdings[ip]
		all = append(all, &pb.Report{
			Ip: ip, Epoch: g.record.Epoch, Held: g.link != "", Released: g.released, Shortened: g.shortened,
			Fitness: h.fitness(g.record), HookFailure: h.cfg.Hook.failure(ip),
		})
	}
	return all
}

// follow makes the machine agree with a reply. The leases in it count from asked.
func (h *Holder) follow(reply *pb.RenewReply, asked time.Duration, restarting bool) {
	before := h.holdings
	h.holdings = map[string]*holding{}
	find := func(a *command.MetaAddress) *holding {
		g := before[a.Ip]
		if g == nil {
			g = &holding{}
		} else if g.record.Epoch != a.Epoch {
			g.released, g.shortened, g.renewals = false, 0, 0
		}
		delete(before, a.Ip)
		g.record, h.holdings[a.Ip] = a, g
		return g
	}
	for _, a := range reply.Revoked {
		if g := find(a); !g.released {
			g.released = h.drop(g, "the leader has asked for it") == nil
		}
	}
	for _, a := range reply.Granted {
		g, long := find(a), restarting && a.LongLease != 0
		if g.released {
			continue
		}
		g.until = asked + leaseclock.Usable(leaseLength)
		if long {
			g.until = asked + leaseclock.Usable(longLeaseLength)
		}
		held := h.hold(g)
		if held && !long {
			g.shortened = a.LongLease
		}
	}
	for _, g := range before {
		if g.link != "" {
			_ = h.drop(g, "this node is no longer its holder") // the kernel drops it in any case
		}
	}
	h.cfg.Hook.keepOnly(h.holdings)
}

var errLeaseOver = errors.New("its lease has ended")

// hold gives the machine an address for the rest of its lease, and tells whether that has worked.
func (h *Holder) hold(g *holding) bool {
	address := prefixOf(g.record)
	link, added, err := h.setLifetime(g)
	if err != nil {
		if err != errLeaseOver {
			h.mu.Lock()
			h.failures[g.record.Ip] = failure{err.Error(), h.cfg.Clock()}
			h.mu.Unlock()
		}
		_ = h.drop(g, err.Error())
		return false
	}
	if g.link != link || added {
		h.cfg.Log.Info("holding a floating address", "address", g.record.Ip, "interface", link)
		g.link, g.renewals = link, 0
	}
	h.cfg.Hook.take(address.Addr(), link, added, g.until-h.cfg.Clock())
	if g.renewals < announcements || g.renewals%announceEvery == 0 {
		if err := h.cfg.Machine.Announce(address); err != nil && g.renewals == 0 {
			h.cfg.Log.Warn("cannot announce a floating address", "address", g.record.Ip, "err", err)
		}
	}
	g.renewals++
	return true
}

// setLifetime repeats a call that was slow. The kernel counts a lifetime from when it gets it, so a daemon that was
// paused on the way has given it too much.
func (h *Holder) setLifetime(g *holding) (link string, added bool, err error) {
	for {
		computed := h.cfg.Clock()
		if g.until-computed < hostaddr.ShortestHold {
			return "", false, errLeaseOver
		}
		var again bool
		link, again, err = h.cfg.Machine.Hold(prefixOf(g.record), func() time.Duration {
			computed = h.cfg.Clock()
			return g.until - computed
		})
		added = added || again
		if g.until-computed >= hostaddr.ShortestHold && (err != nil || h.cfg.Clock()-computed <= holdTimeout) {
			return link, added, err
		}
	}
}

// dropExpired is needed after a suspend, during which the kernel's lifetimes stand still.
func (h *Holder) dropExpired() {
	for _, g := range h.holdings {
		if g.link != "" && h.cfg.Clock() >= g.until {
			_ = h.drop(g, errLeaseOver.Error())
		}
	}
}

// drop also removes an address that an earlier daemon has left.
func (h *Holder) drop(g *holding, why string) error {
	ip := prefixOf(g.record).Addr()
	err := h.cfg.Machine.Drop(ip)
	if err != nil {
		h.cfg.Log.Warn("cannot drop a floating address; it ends with its lease", "address", g.record.Ip, "err", err)
	} else if g.link != "" {
		h.cfg.Log.Info("dropped a floating address", "address", g.record.Ip, "why", why)
	}
	g.link = ""
	h.cfg.Hook.leave(ip)
	return err
}
