package kvtest

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// A Holder is the client of a node that keeps rows under leases. It must be closed.
type Holder struct {
	*client.KV
	*client.RowLeases
	// Cut makes the node's streams of leases lose all messages. Its other calls go on.
	Cut atomic.Bool
	// Sent counts the messages that it has sent on them.
	Sent atomic.Int64
	// Generation is that of its policy, which Deny makes refuse everything.
	Generation atomic.Uint64
	Deny       atomic.Bool
}

// Holder makes the client of a node. Node 1 is taken.
func (w *World) Holder(node dc.NodeID, gate dc.Gate) *Holder {
	h, began := &Holder{}, time.Now()
	way := holderWire{wire{w.local, w}, h}
	c := client.New(client.Config{Node: node, Nodes: way, Directory: way, Format012: gate})
	h.KV = client.NewKV(c, client.NewMeta(c))
	h.RowLeases = h.UseLeases(client.RowLeaseConfig{
		Clock:      func() time.Duration { return time.Since(began) },
		MayRead:    func(dc.Principal, string, string) bool { return !h.Deny.Load() },
		Generation: h.Generation.Load,
	})
	return h
}

type holderWire struct {
	wire
	h *Holder
}

func (c holderWire) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return c, nil }

func (c holderWire) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := c.wire.NewStream(ctx, desc, method)
	return holderStream{s, c.h, ctx.Done()}, err
}

type holderStream struct {
	grpc.ClientStream
	h     *Holder
	ended <-chan struct{}
}

func (s holderStream) SendMsg(m any) error {
	if s.h.Sent.Add(1); s.h.Cut.Load() {
		return nil
	}
	return s.ClientStream.SendMsg(m)
}

func (s holderStream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); !s.h.Cut.Load() {
		return err
	}
	<-s.ended
	return context.Canceled
}
