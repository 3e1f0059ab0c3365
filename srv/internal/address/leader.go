package address

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/replica"
	"missingos/srv/tree"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// Services is the node's copy of /dc/svc.
type Services interface {
	Lookup(ctx context.Context, name string) (*dcpb.SvcService, error)
	Subscribe(ctx context.Context, name string, tell func(*dcpb.SvcService))
}

// Members is how the leader calls the nodes.
type Members interface {
	// Check returns the answers that have come within the timeout.
	Check(ctx context.Context, nodes []tree.Member, req *pb.CheckRequest, timeout time.Duration,
	) map[dc.NodeID]*pb.Fitness
	// Wake may fail in silence.
	Wake(ctx context.Context, node dc.NodeID)
}

// LeaderConfig is what a [Leader] needs. All fields are required.
type LeaderConfig struct {
	Log        *slog.Logger
	Formats    dc.Formats
	Authorize  func(p dc.Principal, verb dc.Verb, path string) error
	Directory  tree.Directory
	MapChanged func() <-chan struct{}
	Services   Services
	Members    Members
}

// A Leader places the addresses while its node leads meta.
type Leader struct {
	pb.UnimplementedLeaderServer
	cfg   LeaderConfig
	terms replica.Leaders[term]
}

// NewLeader makes a Leader, which does nothing until [Leader.Lead] is called.
func NewLeader(cfg LeaderConfig) *Leader { return &Leader{cfg: cfg} }

// A term is this node's time as the leader.
type term struct {
	LeaderConfig
	replica replica.Replica
	over    <-chan struct{}
	added   chan struct{} // has a token when a placement has no goroutine yet

	members memberList

	mu         sync.Mutex
	version    uint64 // of the record of meta from which the placements come
	placements map[string]*placement
	addedAt    map[string]time.Time    // by IP; only of the latest addresses
	leaving    map[dc.NodeID]time.Time // until when a node counts as draining, although the map does not say so yet
	changed    chan struct{}           // closed and replaced when a placement changes
}

// Lead runs until ctx ends, which it does with the leadership.
func (l *Leader) Lead(ctx context.Context, r replica.Replica) {
	t := &term{
		LeaderConfig: l.cfg, replica: r, over: ctx.Done(), added: make(chan struct{}, 1),
		placements: map[string]*placement{}, leaving: map[dc.NodeID]time.Time{}, changed: make(chan struct{}),
		addedAt: map[string]time.Time{},
	}
	defer l.terms.Begin(dc.MetaGroup, t)()
	var placing sync.WaitGroup
	defer placing.Wait()
	for {
		mapChanged := l.cfg.MapChanged()
		_ = r.Local(t.read) // it fails only when the replica closes
		t.mu.Lock()
		for _, p := range t.placements {
			if !p.running {
				p.running = true
				placing.Go(func() { t.place(ctx, p) })
			}
			if m, _ := t.Directory.Member(p.holder()); m.Drain != p.holderDrains {
				p.holderDrains = m.Drain
				chans.Wake(p.woken)
			}
		}
		t.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-mapChanged:
		case <-t.added:
		}
	}
}

// confirmed returns the term with all that has been committed, after a majority has confirmed it.
func (l *Leader) confirmed(ctx context.Context) (*term, error) {
	t := l.terms.Of(dc.MetaGroup)
	if t == nil {
		return nil, errNotLeader
	}
	if err := t.replica.View(ctx, t.read); err != nil {
		return nil, err
	}
	if chans.Closed(t.over) { // the majority may have confirmed a later term
		return nil, errNotLeader
	}
	return t, nil
}

var errNotLeader = dc.Errorf(dc.NotLeader, "", "", "this node does not lead the meta group")

func (t *term) read(r storage.Reader) error {
	own, _ := meta.Group(r, dc.MetaGroup)
	t.update(own)
	return nil
}

// update takes the record of the meta group, unless it has a later one.
func (t *term) update(own *command.MetaGroup) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if own.GetVersion() <= t.version {
		return
	}
	t.version = own.Version
	before := t.placements
	t.placements = make(map[string]*placement, len(own.Addresses))
	for _, a := range own.Addresses {
		p := before[a.Ip]
		if p == nil {
			p = &placement{turn: make(chan struct{}, 1), woken: make(chan struct{}, 1)}
			chans.Wake(t.added)
		}
		delete(before, a.Ip)
		t.placements[a.Ip] = p
		if !proto.Equal(a, p.record) {
			p.follow(a, time.Now())
			t.wakeLocked(p)
		}
	}
	for _, p := range before {
		p.gone = true
		t.wakeLocked(p)
	}
}

// wakeLocked tells the goroutine of a placement, and those who wait for it, that it has changed.
func (t *term) wakeLocked(p *placement) {
	chans.Wake(p.woken)
	close(t.changed)
	t.changed = make(chan struct{})
}

// await waits until done, which is called with t.mu held, returns true. It returns false if ctx or the term ends first.
func (t *term) await(ctx context.Context, done func() bool) bool {
	for {
		t.mu.Lock()
		ok, changed := done(), t.changed
		t.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		case <-t.over:
			return false
		}
	}
}

// propose replicates a change, and takes its result into the placements.
func (t *term) propose(ctx context.Context, id dc.RequestID, change *command.MetaChangeAddress) error {
	body, err := proto.Marshal(&command.MetaCommand{
		Version: meta.Version, Op: &command.MetaCommand_ChangeAddress{ChangeAddress: change},
	})
	if err != nil {
		return dc.Errorf(dc.Invalid, "", "", "encode the command: %w", err)
	}
	if chans.Closed(t.over) {
		return errNotLeader
	}
	out, err := t.replica.Propose(ctx, id, body)
	if err != nil {
		return err
	}
	result := &command.MetaResult{}
	if err := proto.Unmarshal(out, result); err != nil {
		return dc.Errorf(dc.Internal, "", "", "decode the result: %w", err)
	}
	t.update(result.Group)
	return nil
}
