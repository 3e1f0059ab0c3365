package lease

import (
	"context"
	"errors"
	"io"
	"sync"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/replica"
	"missingos/storage"
)

// A Stream is the leader's end of a node's connection. It sends revocations and answers renewals.
type Stream struct {
	RPC     grpc.BidiStreamingServer[dcpb.DataLeasesRequest, dcpb.DataLeasesReply]
	Conn    *Conn
	Replica replica.Replica
	// Heard, if set, sees each message before its acknowledgement counts.
	Heard func(*dcpb.DataLeasesRequest)
	// Kicked, if set, sends what else the connection has to tell, before its revocations.
	Kicked func() error

	first   sync.Once
	sending chan struct{} // holds a token during a send, which can block; a mutex would stop virtual time
}

// Send sends one message. It is safe for concurrent use.
func (v *Stream) Send(m *dcpb.DataLeasesReply) error {
	v.first.Do(func() { v.sending = make(chan struct{}, 1) })
	v.sending <- struct{}{}
	defer func() { <-v.sending }()
	return v.RPC.Send(m)
}

// Serve greets the node, and serves it until the stream, the connection or the term ends.
func (v *Stream) Serve() error {
	defer v.Conn.Stop()
	hello := &dcpb.DataLeasesReply{Connection: v.Conn.ID, TtlMs: uint32(v.Conn.table.ttl.Milliseconds())}
	if err := v.Send(hello); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(v.RPC.Context())
	heard := make(chan error, 1)
	renew := make(chan uint64, 1)
	var renewing sync.WaitGroup
	renewing.Go(func() { v.renew(ctx, renew) })
	defer renewing.Wait()
	defer cancel()
	go func() { heard <- v.hear(renew) }() // ends with the stream, which ends with this call
	for {
		select {
		case <-v.Conn.Kick():
			if err := v.tell(); err != nil {
				return err
			}
		case err := <-heard:
			return err
		case <-v.Conn.Gone():
			return dc.Errorf(dc.Unavailable, "lease", "", "the connection has ended")
		}
	}
}

// tell sends what the connection has queued.
func (v *Stream) tell() error {
	if v.Kicked != nil {
		if err := v.Kicked(); err != nil {
			return err
		}
	}
	for inos, number := v.Conn.Told(); len(inos) > 0; inos, number = v.Conn.Told() {
		m := &dcpb.DataLeasesReply{Revocation: number, Revoked: dc.ConvertIDs[uint64](inos)}
		if err := v.Send(m); err != nil {
			return err
		}
	}
	return nil
}

// hear takes in what the node says.
func (v *Stream) hear(renew chan<- uint64) error {
	worker := guard.FromWorker(v.RPC.Context())
	for {
		m, err := v.RPC.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if v.Heard != nil {
			v.Heard(m)
		}
		if m.Reclaimed {
			v.Conn.Reclaimed()
		}
		if m.Acknowledged > 0 {
			v.Conn.Acknowledge(m.Acknowledged)
		}
		// A worker that renews and never acknowledges would hold a change up for ever.
		if m.Renew > 0 && !(worker && v.Conn.Overdue()) {
			v.Conn.Renew()
			select {
			case renew <- m.Renew:
			default: // one is being answered; the node asks again
			}
		}
	}
}

// renew answers renewals once leadership is confirmed.
func (v *Stream) renew(ctx context.Context, asked <-chan uint64) {
	for {
		select {
		case <-ctx.Done():
			return
		case n := <-asked:
			if v.Replica.View(ctx, func(storage.Reader) error { return nil }) != nil {
				continue
			}
			if v.Send(&dcpb.DataLeasesReply{Renewed: n}) != nil {
				return
			}
		}
	}
}
