package tree

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// A fault sees each message that node 1 receives from the relay n2. It may change it, block, or break the stream.
type fault func(context.Context, *dcpb.RelayReply) error

type faultyConn struct {
	grpc.ClientConnInterface
	fault fault
}

func (c faultyConn) NewStream(
	ctx context.Context, d *grpc.StreamDesc, method string, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := c.ClientConnInterface.NewStream(ctx, d, method)
	return faultyStream{s, c.fault}, err
}

type faultyStream struct {
	grpc.ClientStream
	fault fault
}

func (s faultyStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if reply, ok := m.(*dcpb.RelayReply); ok && err == nil {
		return s.fault(s.Context(), reply)
	}
	return err
}

// withRelay tests a fleet in which n2 is the first relay of n3, n4 and n5.
func withRelay(t *testing.T, fault fault, test func(context.Context, *testing.T, *fleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(MaxDirect + 1)
		f.members[1].Version = "0.13.0"
		onNode := f.fanouts[1].OnNode
		f.fanouts[1].OnNode = func(ctx context.Context, n dc.NodeID, call client.Call) error {
			return onNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
				if n == 2 && fault != nil {
					cc = faultyConn{cc, fault}
				}
				return call(ctx, cc, h)
			})
		}
		ctx, cancel := context.WithTimeout(dc.WithPrincipal(t.Context(), dc.System(1)), time.Hour)
		defer cancel()
		test(ctx, t, f)
	})
}

// lost lists the nodes that are missing although they answer.
func lost(missing []Missing) []string {
	return Names(slices.DeleteFunc(missing, func(m Missing) bool { return wantOf(m.Node.ID) != nil }))
}

func TestNodesAreAskedAgainWhenTheirRelayDiesOrStalls(t *testing.T) {
	for name, fail := range map[string]func(context.Context) error{
		"dies":   func(context.Context) error { return dc.Unavailable },
		"stalls": func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			atFirstReply := func(ctx context.Context, m *dcpb.RelayReply) error {
				if m.Node == 0 {
					return nil
				}
				return fail(ctx)
			}
			withRelay(t, atFirstReply, func(ctx context.Context, t *testing.T, f *fleet) {
				if _, missing := Gather[work.Sight](ctx, f.fanouts[1], lookCall); lost(slices.Clone(missing)) != nil {
					t.Errorf("lost %v", lost(missing))
				}
				once := lookCall
				once.AtMostOnce = true
				if _, missing := Gather[work.Sight](ctx, f.fanouts[1], once); !slices.Contains(lost(missing), "n3") {
					t.Error("n3 was asked twice")
				}
				if got, ends := streamOf(ctx, f, 3); got != "abc" || len(ends) != 1 || ends[0] != nil {
					t.Errorf("the stream of n3 gave %q and %v", got, ends)
				}
			})
		})
	}
}

func streamOf(ctx context.Context, f *fleet, id dc.NodeID) (got string, ends []error) {
	_ = Stream(ctx, f.fanouts[1], execCall, func(n Member, m *work.ExecOutput) error {
		if n.ID == id {
			got += string(m.Stdout)
		}
		return nil
	}, func(n Member, err error) {
		if n.ID == id {
			ends = append(ends, err)
		}
	})
	return got, ends
}

func TestAStreamThatHasBegunEndsWhenItsRelayStalls(t *testing.T) {
	atSecondMessage := func(ctx context.Context, m *dcpb.RelayReply) error {
		if slices.Contains(m.Reply, 'b') {
			<-ctx.Done()
		}
		return nil
	}
	withRelay(t, atSecondMessage, func(ctx context.Context, t *testing.T, f *fleet) {
		got, ends := streamOf(ctx, f, 3)
		if got != "a" || len(ends) != 1 || !errors.Is(ends[0], dc.Unavailable) || ctx.Err() != nil {
			t.Errorf("got %q and %v, and the caller's context has %v", got, ends, ctx.Err())
		}
	})
}

func TestASlowReaderLosesNoRelayedReply(t *testing.T) {
	withRelay(t, nil, func(ctx context.Context, t *testing.T, f *fleet) {
		// One group, because synctest's clock stands still while a goroutine waits for a mutex.
		var missing []Missing
		r := &round{fanout: f.fanouts[1], call: lookCall}
		r.call.Timeout, r.call.AtMostOnce = NodeTimeout, true
		r.newReply = func() proto.Message { return &work.Sight{} }
		r.onReply = func(Member, proto.Message) error { time.Sleep(time.Minute); return nil }
		r.onEnd = func(n Member, err error) {
			if err != nil {
				missing = append(missing, Missing{n, err})
			}
		}
		if r.askGroup(ctx, f.members[1:5], pickRelays(f.members[1:5])); missing != nil {
			t.Errorf("lost %v", missing)
		}
	})
}

// answering is a node with one answer to everything.
type answering struct {
	dcpb.UnimplementedAttemptsServer
	sight *work.Sight
	err   error
}

func (a answering) Look(context.Context, *dcpb.AttemptsLookRequest) (*work.Sight, error) {
	return a.sight, a.err
}

func TestABadReplyFailsOnlyItsOwnNode(t *testing.T) {
	damage := func(_ context.Context, m *dcpb.RelayReply) error {
		if m.Node == 3 {
			m.Reply = []byte{0xff}
		}
		if _, err := proto.Marshal(m); err != nil || proto.Size(m) > maxRelayedBytes { // as gRPC does
			return dc.Internal
		}
		return nil
	}
	withRelay(t, damage, func(ctx context.Context, t *testing.T, f *fleet) {
		dcpb.RegisterAttemptsServer(f.servers[4], answering{sight: &work.Sight{Data: make([]byte, maxRelayedBytes)}})
		dcpb.RegisterAttemptsServer(f.servers[5], answering{err: dc.Errorf(dc.NotFound, "look", "\xff", "\xff")})
		once := lookCall
		once.AtMostOnce = true
		_, missing := Gather[work.Sight](ctx, f.fanouts[1], once)
		for i, want := range []error{dc.Internal, dc.Internal, dc.NotFound} {
			if !errors.Is(missing[i].Err, want) {
				t.Errorf("%s: got %v, want %v", missing[i].Node.Name, missing[i].Err, want)
			}
		}
		if got := lost(missing); !slices.Equal(got, []string{"n3", "n4", "n5"}) {
			t.Errorf("lost %v", got)
		}
	})
}

func TestAFinishedCallBeatsItsTimeout(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	done := make(chan error, 1)
	for range 100 {
		done <- nil
		if err := await(ctx, done); err != nil {
			t.Fatal(err)
		}
	}
}
