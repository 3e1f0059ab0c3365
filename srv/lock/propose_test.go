package lock_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/lock"
	"missingos/srv/replica"
)

// An abandoning replica counts its proposals, and gives the next one an unknown outcome if it is told to.
type abandoning struct {
	replica.Replica
	next      atomic.Bool
	proposals atomic.Int32
}

func (r *abandoning) Propose(ctx context.Context, id dc.RequestID, body []byte) ([]byte, error) {
	if r.proposals.Add(1); r.next.Swap(false) {
		return nil, dc.Unavailable
	}
	return r.Replica.Propose(ctx, id, body)
}

func TestOneBarrierSettlesAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, r := lock.New(lock.Config{}), &abandoning{}
		kind := s.Kind()
		lead := kind.Lead
		kind.Lead = func(ctx context.Context, inner replica.Replica) { r.Replica = inner; lead(ctx, r) }
		defer replica.NewMemory(9, kind).Close()
		time.Sleep(time.Minute)
		synctest.Wait()
		r.proposals.Store(0)
		r.next.Store(true)
		h := &dcpb.Header{Group: 9, Client: 1, Seq: 1, IssuedMs: r.Clock(), Principal: &dcpb.Principal{Node: 1}}
		request := &dcpb.LockPutRequest{Header: h, Path: "f"}
		if _, err := s.Put(t.Context(), request); !errors.Is(err, dc.Unavailable) {
			t.Fatal(err)
		}
		if time.Sleep(time.Minute); r.proposals.Load() != 2 {
			t.Errorf("got %d proposals, want the abandoned one and a barrier", r.proposals.Load())
		}
	})
}
