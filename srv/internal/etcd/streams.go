package etcd

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/internal/admit"
)

const (
	// streamCheckEvery is how often a stream's caller is looked up again, and the leader asked if it requires one.
	streamCheckEvery = 2 * time.Second
	// leaderlessAfter is longer than an election, so that a change of leader ends no stream.
	leaderlessAfter = 5 * time.Second
)

// registerStreams adds the services Lease, Watch, Lock and Election.
func (s *Server) registerStreams(r methods) {
	v := &supervisor{s: s}
	etcdserverpb.RegisterLeaseServer(r, &leaseServer{supervisor: v})
	ws := &watchServer{supervisor: v, feeds: map[string]*feed{}, watches: admit.NewPool(dc.MaxEtcdWatches)}
	etcdserverpb.RegisterWatchServer(r, ws)
	registerQueues(r, queues{ws})
}

// A supervisor ends streams whose caller has lost its rights, or that require a leader when there is none.
type supervisor struct {
	s *Server

	mu    sync.Mutex
	probe *leaderProbe // the latest; all streams share it
}

type leaderProbe struct {
	began      time.Time
	done       chan struct{}
	leaderless bool
}

// run calls serve. It does not wait for serve if it ends the stream itself, because only the return of the handler
// interrupts a Send to a client that does not read.
func (v *supervisor) run(stream context.Context, serve func(context.Context) error) error {
	ctx, cancel := context.WithCancel(stream)
	defer cancel()
	ended := make(chan error, 3)
	go func() { ended <- serve(ctx) }()
	go func() { ended <- v.awaitLossOfRights(ctx) }()
	if requiresLeader(ctx) {
		go func() { ended <- v.awaitLossOfLeader(ctx) }()
	}
	return <-ended
}

func requiresLeader(ctx context.Context) bool {
	values := metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)
	return slices.Contains(values, rpctypes.MetadataHasLeader)
}

// loginError returns the error for a caller that could not be looked up. That takes a leader too.
func loginError(ctx context.Context, err error) error {
	if status.Code(err) == codes.Unavailable && requiresLeader(ctx) {
		return rpctypes.ErrGRPCNoLeader
	}
	return err
}

func (v *supervisor) awaitLossOfRights(ctx context.Context) error {
	for retry.Sleep(ctx, streamCheckEvery) {
		now, err := v.s.as(ctx)
		if err != nil {
			return loginError(ctx, err)
		}
		if identity(now) != identity(ctx) { // etcd's clients resume after this code
			return status.Error(codes.Unavailable, "the user has changed; open the stream again")
		}
	}
	return status.FromContextError(ctx.Err()).Err()
}

func (v *supervisor) awaitLossOfLeader(ctx context.Context) error {
	for {
		probe := v.askLeader(ctx)
		if <-probe.done; probe.leaderless {
			return rpctypes.ErrGRPCNoLeader
		}
		if !retry.Sleep(ctx, streamCheckEvery) {
			return status.FromContextError(ctx.Err()).Err()
		}
	}
}

func identity(ctx context.Context) string {
	p, _ := dc.PrincipalOf(ctx)
	return p.Identity()
}

// askLeader returns a probe that is under way or recent.
func (v *supervisor) askLeader(ctx context.Context) *leaderProbe {
	v.mu.Lock()
	defer v.mu.Unlock()
	if p := v.probe; p != nil && (!chans.Closed(p.done) || !p.leaderless && time.Since(p.began) < streamCheckEvery) {
		return p
	}
	p := &leaderProbe{began: time.Now(), done: make(chan struct{})}
	v.probe = p
	go func() {
		defer close(p.done)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaderlessAfter)
		defer cancel()
		_, err := v.s.cfg.Keys.Status(ctx)
		p.leaderless = err != nil && (ctx.Err() != nil || dc.KindOf(err) == dc.Unavailable)
	}()
	return p
}

// An inbox has the requests of a stream. err is set when messages is closed.
type inbox[M any] struct {
	messages chan M
	err      error
}

// receive reads a stream until it or ctx ends, at most buffered messages ahead.
func receive[M any](ctx context.Context, buffered int, recv func() (M, error)) *inbox[M] {
	in := &inbox[M]{messages: make(chan M, buffered)}
	go func() {
		defer close(in.messages)
		for in.err == nil {
			var m M
			if m, in.err = recv(); in.err != nil {
				return
			}
			select {
			case in.messages <- m:
			case <-ctx.Done():
				in.err = ctx.Err()
			}
		}
	}()
	return in
}
