package svc

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/svc/svcpb"
)

// A Registrar keeps what programs on one node have registered, and repeats it to the leader.
type Registrar struct {
	cfg     RegistrarConfig
	turn    chan struct{} // is full while an announcement is under way
	changed chan struct{}
	settled <-chan struct{} // nil unless registrations were inherited

	mu         sync.Mutex
	entries    []*entry
	serial     int64
	restarting bool
}

// RegistrarConfig is what a Registrar needs.
type RegistrarConfig struct {
	Node    dc.NodeID
	Cluster Cluster
	// Allowed says dc.Unsupported while the leader may be of a release without registrations.
	Allowed dc.Gate
	// Authorize is asked before each announcement, so that a registration ends with its login or its permission.
	Authorize func(p dc.Principal, verb dc.Verb, path string) error
	Log       *slog.Logger
}

type entry struct {
	name    string
	port    uint32
	by      dc.Principal
	refused error // by the last announcement; guarded by turn

	unclaimed bool // it is inherited, and no open file has it yet; guarded by mu
}

// NewRegistrar makes one. Its registrations last only while Run runs.
func NewRegistrar(cfg RegistrarConfig) *Registrar {
	return &Registrar{cfg: cfg, turn: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
}

// Register adds a port of this node to a service, for the principal of ctx, until end is called.
func (r *Registrar) Register(ctx context.Context, name string, port uint32) (end func(), err error) {
	by, _ := dc.PrincipalOf(ctx)
	if err := checkEntry(name, port); err != nil {
		return nil, err
	}
	if err := r.cfg.Allowed.Check(); err != nil {
		return nil, err
	}
	if err := r.cfg.Authorize(by, dc.VerbWrite, "svc/"+name); err != nil {
		return nil, err
	}
	// A new leader lets a list with a fresh entry wait, and must hear of the others meanwhile.
	if len(r.list()) > 0 {
		if err := r.announce(ctx, nil); err != nil {
			return nil, err
		}
	}
	e := &entry{name: name, port: port, by: by}
	defer chans.Wake(r.changed) // also after an error, which leaves open what the leader has
	if err := r.announce(ctx, e); err != nil {
		return nil, err
	}
	return func() { r.remove(func(other *entry) bool { return other == e }) }, nil
}

func (r *Registrar) remove(matches func(*entry) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.entries = slices.DeleteFunc(r.entries, matches)
	chans.Wake(r.changed)
}

// Run announces the list after each change, and regularly while it is not empty.
func (r *Registrar) Run(ctx context.Context) {
	var again <-chan time.Time
	for settled := r.settled; ; {
		select {
		case <-settled:
			settled = nil
			r.remove(func(e *entry) bool { return e.unclaimed })
			r.turn <- struct{}{} // a registration whose list was overtaken would fail
			r.tellReplicas(ctx)  // which then forget the list of the previous daemon
			<-r.turn
		case <-r.changed:
		case <-again:
		case <-ctx.Done():
			return
		}
		again = time.After(announceEvery)
		once, cancel := context.WithTimeout(ctx, announceEvery)
		empty := len(r.list()) == 0
		if err := r.announce(once, nil); err == nil && empty {
			again = nil
		}
		cancel()
	}
}

// Close withdraws all registrations.
func (r *Registrar) Close(ctx context.Context) {
	r.mu.Lock()
	had := len(r.entries) > 0
	r.entries = nil
	r.mu.Unlock()
	if had {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_ = r.announce(ctx, nil) // otherwise they expire
	}
}

func (r *Registrar) list() []*entry {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.entries)
}

// announce sends the list. If fresh is set it is sent too, and is added to the list if the leader accepts it.
func (r *Registrar) announce(ctx context.Context, fresh *entry) error {
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	entries := r.list()
	if fresh != nil {
		if err := checkCount(len(entries) + 1); err != nil {
			return err
		}
		entries = append(entries, fresh)
	}
	entries, request := r.prepare(entries, fresh)
	var reply *svcpb.AnnounceReply
	err := r.call(ctx, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = svcpb.NewRegistryClient(cc).Announce(ctx, request(h))
		return err
	})
	if err != nil {
		return err
	}
	r.noteRefusals(entries, fresh, reply.Refused)
	if fresh == nil {
		return nil
	}
	if fresh.refused == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.entries = append(r.entries, fresh)
	}
	return fresh.refused
}

// prepare returns the entries that are still allowed, and makes the next announcement of them.
func (r *Registrar) prepare(entries []*entry, fresh *entry) ([]*entry, func(*dcpb.Header) *svcpb.AnnounceRequest) {
	entries = slices.DeleteFunc(entries, func(e *entry) bool {
		return e != fresh && errors.Is(r.cfg.Authorize(e.by, dc.VerbWrite, "svc/"+e.name), dc.Denied)
	})
	var messages []*svcpb.Entry
	for _, e := range entries {
		messages = append(messages,
			&svcpb.Entry{Name: e.name, Port: e.port, By: rpc.PrincipalHeader(e.by), Fresh: e == fresh})
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.serial = max(r.serial+1, time.Now().UnixNano())
	serial, restarting := r.serial, r.restarting
	return entries, func(h *dcpb.Header) *svcpb.AnnounceRequest {
		return &svcpb.AnnounceRequest{Header: h, Entries: messages, Serial: serial, Restarting: restarting}
	}
}

func (r *Registrar) noteRefusals(entries []*entry, fresh *entry, refusals []*svcpb.Refusal) {
	refused := map[int]error{}
	for _, f := range refusals {
		refused[int(f.Entry)] = dc.Errorf(dc.Kind(f.Kind), "", "", "%s", f.Text)
	}
	for i, e := range entries {
		if refused[i] != nil && e.refused == nil && e != fresh {
			r.cfg.Log.Warn("a registration in /dc/svc is refused", "service", e.name, "err", refused[i])
		}
		e.refused = refused[i]
	}
}

// Endpoints returns those of a registered name: none if nobody has registered it.
func (r *Registrar) Endpoints(ctx context.Context, name string) ([]*work.Endpoint, error) {
	reply, err := r.find(ctx, name, "", 0)
	return reply.GetEndpoints(), err
}

// Names returns up to limit registered names in order, after a name.
func (r *Registrar) Names(ctx context.Context, after string, limit int) (names []string, err error) {
	for len(names) < limit {
		page := min(limit-len(names), dc.MaxScanPage)
		reply, err := r.find(ctx, "", after, page)
		if names = append(names, reply.GetNames()...); len(reply.GetNames()) < page {
			return names, err
		}
		after = names[len(names)-1]
	}
	return names, nil
}

func (r *Registrar) find(ctx context.Context, name, after string, limit int) (reply *svcpb.FindReply, err error) {
	if r.cfg.Allowed.Check() != nil {
		return nil, nil
	}
	err = r.call(ctx, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		request := &svcpb.FindRequest{Header: h, Name: name, After: after, Limit: uint32(limit)}
		reply, err = svcpb.NewRegistryClient(cc).Find(ctx, request)
		return err
	})
	return reply, err
}

// call asks the leader as the daemon.
func (r *Registrar) call(ctx context.Context, call client.Call) error {
	g, err := r.cfg.Cluster.Group(dc.KindJobs)
	if err != nil {
		return err
	}
	return r.cfg.Cluster.Query(dc.WithPrincipal(ctx, dc.System(r.cfg.Node)), g, call)
}
