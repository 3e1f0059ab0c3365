package cut

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/rpc"
)

const (
	// KeepAlive is how often a client tells its node that it still needs its cut.
	KeepAlive = 5 * time.Second
	// callTimeout is longer than the node keeps trying, so it only ends calls to a node that hangs.
	callTimeout = 2 * time.Minute
	// takeTimeout also allows for the sync of mounted disks.
	takeTimeout = callTimeout + 5*time.Minute
)

// largeReply admits a whole block, which is more than gRPC's default limit.
var largeReply = grpc.MaxCallRecvMsgSize(dc.MaxBlockBytes + dc.MiB)

// A Group is the state of one Raft group in a cut.
type Group struct {
	ID         dc.GroupID
	Name, Kind string
	// Index, Term and Clock (Unix milliseconds) are those of the last log entry that the state contains.
	Index dc.Index
	Term  dc.Term
	Clock int64
	// SizeBytes is a rough estimate of the rows, for showing progress. It can be 0 for a small group.
	SizeBytes int64
}

// A Cut is the state of the cluster at one instant. Its methods are safe for concurrent use.
type Cut struct {
	Cluster string
	Version string    // of the node that coordinates
	Time    time.Time // by the cluster's clock
	Groups  []Group   // by id, so meta comes first
	// Secret is 32 bytes that only the cluster knows. It is the same for every cut until the authority is replaced.
	Secret []byte
	// SecretKeys open the sealed values of /dc/auth/secrets; empty if there are none. Store them only encrypted.
	SecretKeys []byte

	id      uint64
	client  cutpb.BackupClient
	release chan dc.GroupID
	end     context.CancelFunc
	ended   <-chan struct{}
	keeping sync.WaitGroup
}

// Take makes a cut through the admin socket that cc is connected to. While a group has no leader it waits, for up to a
// minute. The cut lasts until it is closed or the process ends; ctx only limits Take itself.
func Take(ctx context.Context, cc grpc.ClientConnInterface) (*Cut, error) {
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	ctx, cancel := context.WithTimeout(ctx, takeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, end)()
	c := &Cut{client: cutpb.NewBackupClient(cc), release: make(chan dc.GroupID), end: end, ended: life.Done()}
	stream, err := c.client.Take(life)
	var taken *cutpb.Cut
	if err == nil {
		taken, err = stream.Recv()
	}
	if err != nil {
		end()
		if ctx.Err() != nil {
			return nil, dc.Errorf(dc.KindOf(ctx.Err()), "backup", "", "the node has made no cut: %w", ctx.Err())
		}
		return nil, callError(err)
	}
	c.id, c.Cluster, c.Version, c.Time = taken.Id, taken.Cluster, taken.Version, time.UnixMilli(taken.TimeMs)
	c.Secret, c.SecretKeys = taken.Secret, taken.SecretKeys
	for _, g := range taken.Groups {
		c.Groups = append(c.Groups, Group{
			ID: dc.GroupID(g.Id), Name: g.Name, Kind: g.Kind,
			Index: dc.Index(g.Index), Term: dc.Term(g.Term), Clock: g.ClockMs, SizeBytes: int64(g.SizeBytes),
		})
	}
	c.keeping.Go(func() { c.keep(stream) })
	return c, nil
}

// keep sends requests until the cut ends. If the node is lost, the next read reports it.
func (c *Cut) keep(stream grpc.BidiStreamingClient[cutpb.TakeRequest, cutpb.Cut]) {
	defer c.end()
	tick := time.NewTicker(KeepAlive)
	defer tick.Stop()
	for {
		req := &cutpb.TakeRequest{}
		select {
		case g := <-c.release:
			req.Release = []uint64{uint64(g)}
		case <-tick.C:
		case <-c.ended:
			return
		}
		if stream.Send(req) != nil {
			return
		}
	}
}

// Rows calls fn with a group's rows in key order, beginning after the key after, or with the first if that is nil. fn
// may keep the row. An error of fn ends the reading and is returned.
func (c *Cut) Rows(ctx context.Context, g dc.GroupID, after []byte, fn func(Row) error) error {
	for {
		page, err := call(ctx, c.client.Rows, &cutpb.PageRequest{Cut: c.id, Group: uint64(g), After: after})
		if err != nil {
			return err
		}
		for rest := page.Rows; len(rest) > 0; {
			var row Row
			if row, rest, err = TakeRow(rest); err != nil {
				return err
			}
			after = append(after[:0:0], row.Key...)
			if err := fn(row); err != nil {
				return err
			}
		}
		if page.Done {
			return nil
		}
	}
}

// Release says that a group will not be read again, so that its replicas can discard old versions of its rows.
// [Cut.Blocks] reads the groups of kind dc.KindData. Their blocks stay readable until the cut is closed.
func (c *Cut) Release(g dc.GroupID) {
	select {
	case c.release <- g:
	case <-c.ended:
	}
}

// Close lets the nodes release everything. A second call does nothing.
func (c *Cut) Close() {
	c.end()
	c.keeping.Wait()
}

// call makes one unary call.
func call[Q, R any](
	ctx context.Context, method func(context.Context, Q, ...grpc.CallOption) (R, error), req Q,
) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reply, err := method(ctx, req, largeReply)
	return reply, callError(err)
}

// callError explains the errors that gRPC itself makes. Those of the service have an Op.
func callError(err error) error {
	if errors.Is(err, io.EOF) {
		err = dc.Errorf(dc.Unavailable, "", "", "it is stopping")
	}
	err = rpc.FromStatus(err)
	e, ok := errors.AsType[*dc.Error](err)
	switch {
	case ok && e.Kind == dc.Denied:
		return dc.Errorf(dc.Denied, "backup", "", "%w", e.Err)
	case !ok || e.Op != "":
	case e.Kind == dc.Unsupported:
		return dc.Errorf(dc.Unsupported, "backup", "", "the daemon is older than 0.12; upgrade all nodes first")
	case e.Kind == dc.Unavailable:
		return dc.Errorf(dc.Unavailable, "backup", "", "the daemon does not answer (is dcd running?): %w", e.Err)
	}
	return err
}
