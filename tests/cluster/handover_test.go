package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A lateLink is the way of a client to the cluster, on which the end of a lease stream can go unnoticed.
type lateLink struct {
	*client.Client
	deaf  atomic.Bool
	inUse atomic.Pointer[lateStream] // the latest stream on which a leader has answered
}

func (l *lateLink) Replicas(dc.GroupID) []dc.NodeID { return []dc.NodeID{1, 2, 3} }

func (l *lateLink) Conn(n dc.NodeID) (conn grpc.ClientConnInterface, err error) {
	err = l.OnNode(context.Background(), n, func(_ context.Context, cc grpc.ClientConnInterface, _ *dcpb.Header) error {
		conn = lateConn{cc, l, n}
		return nil
	})
	return conn, err
}

type lateConn struct {
	grpc.ClientConnInterface
	link *lateLink
	node dc.NodeID
}

func (c lateConn) NewStream(
	ctx context.Context, d *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := c.ClientConnInterface.NewStream(ctx, d, method, opts...)
	return &lateStream{ClientStream: s, link: c.link, node: c.node, ended: make(chan struct{}, 1)}, err
}

type lateStream struct {
	grpc.ClientStream
	link  *lateLink
	node  dc.NodeID
	used  bool
	ended chan struct{} // holds a token once the stream has ended
}

func (s *lateStream) SendMsg(m any) error {
	_ = s.ClientStream.SendMsg(m) // RecvMsg reports it
	return nil
}

func (s *lateStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err == nil {
		s.used = true
		s.link.inUse.Store(s)
	} else if s.used {
		select {
		case s.ended <- struct{}{}:
		default:
		}
		for s.link.deaf.Load() {
			time.Sleep(time.Millisecond)
		}
	}
	return err
}

// A file is changed as soon as the old leader has left. Its reader must see that, also if it has not noticed the change
// of leader and still trusts its lease.
func TestNoCacheIsStaleInAPlannedChangeOfLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		link := &lateLink{Client: c.Client(1)}
		reader := client.NewData(client.New(client.Config{Node: 1, Nodes: link, Directory: link}), client.DataConfig{})
		defer reader.Close()
		defer link.deaf.Store(false)
		writer := client.NewData(c.Client(2), client.DataConfig{})
		defer writer.Close()
		write := func(mtime int64) {
			eventually(t, "a write", func(ctx context.Context) error {
				_, err := writer.SetAttr(ctx, file.Root, file.SetAttr{Mtime: &mtime})
				return err
			})
		}
		moveTo := func(i int) (arrived func()) {
			eventually(t, "the move", func(ctx context.Context) error {
				return c.Meta(1).MoveGroup(ctx, client.GroupMove{Group: "data/0", Leader: fmt.Sprint("node", i)})
			})
			return func() {
				eventually(t, "the new leader", func(context.Context) error {
					if now := c.leaderOf(t, "data/0"); now != i {
						return fmt.Errorf("node %d leads", now)
					}
					return nil
				})
			}
		}
		moveTo(1)()
		write(0)
		for round := int64(1); round <= 4; round++ {
			eventually(t, "a lease", func(ctx context.Context) error {
				_, err := reader.Stat(ctx, file.Root, 0)
				if _, left := reader.Leased(file.Root); err == nil && left <= 0 {
					return errors.New("none yet")
				}
				return err
			})
			// The status can still name a leader that the balancer has just replaced, so the stream says who leads.
			stream := link.inUse.Load()
			link.deaf.Store(round%2 == 1)
			arrived := moveTo(int(stream.node)%3 + 1)
			select {
			case <-stream.ended:
			case <-time.After(patience):
				t.Fatalf("round %d: the stream to %v stays open, and node %d leads", round, stream.node,
					c.leaderOf(t, "data/0"))
			}
			began := time.Now()
			write(round)
			t.Logf("round %d, deaf %v: the write took %v", round, link.deaf.Load(), time.Since(began))
			eventually(t, "a read", func(ctx context.Context) error {
				a, err := reader.Stat(ctx, file.Root, 0)
				if err == nil && a.Mtime != round {
					t.Errorf("read %d after %d was written", a.Mtime, round)
				}
				return err
			})
			link.deaf.Store(false)
			arrived()
		}
	})
}
