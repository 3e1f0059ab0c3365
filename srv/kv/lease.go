package kv

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/data/lease"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// Read leases on rows (docs/design/tables.md#read-leases). The gate revokes them before it proposes a change.

// LeaseTTL is how long a lease on a row lasts unless it is renewed.
const LeaseTTL = time.Second

// rowLeases are the leases that one term grants. The session of a connection is the id of its node.
type rowLeases struct {
	*lease.Table
	unread error // why the stored holders are not known; nothing is granted then

	turn    chan struct{} // holds a token while the fields below are in use
	holders []uint64      // the nodes that the stored list certainly has
	unsure  bool          // it may have more
}

// beginLeases makes changes wait until the holders of earlier terms have connected here, or their leases have expired.
func (t *term) beginLeases(ctx context.Context) {
	l := &t.leases
	l.Table, l.turn = lease.New(LeaseTTL), make(chan struct{}, 1)
	l.Lead()
	l.unread = t.r.Local(func(rd storage.Reader) error {
		l.holders = kv.Holders(rd)
		return nil
	})
	if l.unread == nil {
		l.Inherit(l.holders, func() bool { return true })
	}
	context.AfterFunc(ctx, l.Resign)
}

// storeHolders adds a node to the stored list of holders. With node 0 it removes those without a connection instead.
func (t *term) storeHolders(ctx context.Context, node uint64) error {
	l := &t.leases
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return dc.Errorf(dc.KindOf(ctx.Err()), "kv.lease", "", "waiting to record a holder: %w", ctx.Err())
	}
	nodes := l.holders
	switch {
	case node == 0:
		if connected, _ := l.Sessions(); connected != nil {
			nodes = slices.DeleteFunc(slices.Clone(nodes), func(n uint64) bool { return !connected[n] })
		}
		if len(nodes) == len(l.holders) && !l.unsure {
			return nil
		}
		l.holders = nodes
	case !slices.Contains(nodes, node):
		nodes = append(slices.Clone(nodes), node)
	default:
		return nil
	}
	_, err := t.do(ctx, &command.KVHolders{Nodes: nodes})
	if l.unsure = err != nil; err == nil {
		l.holders = nodes
	}
	return err
}

// pruneHolders keeps the next leader from waiting for nodes whose leases have ended.
func (t *term) pruneHolders(ctx context.Context, _ uint64) (againMs int64, err error) {
	if _, lapsing := t.leases.Sessions(); lapsing {
		againMs = t.in(LeaseTTL)
	}
	return againMs, t.storeHolders(ctx, 0)
}

// leaseService is the KVLeases service.
type leaseService struct {
	dcpb.UnimplementedKVLeasesServer
	kv *Service
}

// admit returns the term that a request is for, and the session of the caller's node.
func (s leaseService) admit(h *dcpb.Header) (*term, uint64, error) {
	const op = "kv.lease"
	if !s.kv.cfg.Leases {
		return nil, 0, dc.Errorf(dc.Unsupported, op, "", "this node grants no leases on rows")
	}
	r, who, err := s.kv.admit(op, h)
	if err = cmp.Or(err, s.kv.cfg.Formats.Check(dc.Format012)); err != nil {
		return nil, 0, err
	}
	t, err := s.kv.termOf(r.Group())
	if err != nil {
		return nil, 0, err
	}
	return t, uint64(who.Node), t.leases.unread
}

// Connect serves a node's connection.
func (s leaseService) Connect(stream grpc.BidiStreamingServer[dcpb.DataLeasesRequest, dcpb.DataLeasesReply]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	t, node, err := s.admit(first.Header)
	if err != nil {
		return err
	}
	conn, err := t.leases.Connect(node, first.Replaces, nil)
	if err != nil {
		return err
	}
	defer t.prunes.add(0, 0)
	var ended atomic.Bool
	served := &lease.Stream{RPC: stream, Conn: conn, Replica: t.r, Heard: func(m *dcpb.DataLeasesRequest) {
		if m.End {
			ended.Store(true)
			conn.End()
		}
	}}
	if err := served.Serve(); !ended.Load() {
		return err
	}
	return t.storeHolders(stream.Context(), 0) // now, since a node that stops hands over its groups next
}

// Get reads a row, and grants the leases that keep the answer current unless it is being changed.
func (s leaseService) Get(ctx context.Context, r *dcpb.KVGetRequest) (*dcpb.KVLeasedReply, error) {
	t, node, err := s.admit(r.Header)
	if err != nil {
		return nil, err
	}
	conn := t.leases.Conn(r.Header.GetHold().GetConnection())
	since := t.leases.Seq()
	grant := conn != nil && conn.Session == node && r.At == 0 && !r.Wait && t.storeHolders(ctx, node) == nil
	answer, err := s.kv.Get(ctx, r)
	if err != nil {
		return nil, err
	}
	reply, ids := &dcpb.KVLeasedReply{Answer: answer}, neededLeases(r.Table, r.Key, answer.Row)
	if endMs := answer.Row.GetExpiresMs(); endMs != 0 {
		reply.ExpiresInNs = int64(t.timeLeft(endMs))
		grant = grant && reply.ExpiresInNs > 0
	}
	if grant && !answer.Unfinished && len(conn.Grant(since, ids...)) == 0 {
		reply.Leases = dc.ConvertIDs[uint64](ids)
	}
	return reply, nil
}
