// Command readers measures how evenly the members share the load when a hundred nodes read one file. Each node has the
// real client, which places the blocks and chooses whom to ask. The stores are hollow: they only count bytes.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"sync/atomic"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	readers    = 100
	fileBlocks = 256
	// readBytes stands for the MiB that a sequential reader asks for at a time.
	readBytes     = 1
	readsPerBlock = dc.MaxBlockBytes / dc.MiB
)

// A shape is a cluster. Without workers the members read.
type shape struct{ members, workers, zones int }

var shapes = []shape{{50, readers, 1}, {50, readers, 3}, {readers, 0, 1}, {readers, 0, 3}}

func main() {
	fmt.Printf("%d nodes read one file of %d blocks, which a member has written\n", readers, fileBlocks)
	fmt.Printf("%8s %8s %6s %8s %14s\n", "members", "workers", "zones", "senders", "busiest/share")
	for _, s := range shapes {
		senders, busiest, err := measure(context.Background(), s)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%8d %8d %6d %8d %14.1f\n", s.members, s.workers, s.zones, senders, busiest)
	}
}

// measure tells how many members have sent anything, and the bytes of the busiest over the mean of all members.
func measure(ctx context.Context, s shape) (senders int, busiest float64, _ error) {
	c := &cluster{shape: s, stores: make([]store, s.members)}
	for n := range dc.NodeID(s.members) {
		c.ids = append(c.ids, n+1)
	}
	blocks, err := c.write(ctx)
	for n := 0; n < readers && err == nil; n++ {
		err = c.read(ctx, dc.NodeID(s.members+s.workers-n), blocks)
	}
	var most, sum int64
	for i := range c.stores {
		if sent := c.stores[i].sent.Load(); sent > 0 {
			senders, most, sum = senders+1, max(most, sent), sum+sent
		}
	}
	return senders, float64(most) * float64(s.members) / float64(sum), err
}

type cluster struct {
	shape
	ids    []dc.NodeID // of the members
	stores []store
}

func (c *cluster) Conn(n dc.NodeID) (grpc.ClientConnInterface, error) { return &c.stores[n-1], nil }

func (c *cluster) client(n dc.NodeID) *client.Data {
	cfg := client.DataConfig{
		Nodes: func() []dc.NodeID { return c.ids }, Worker: int(n) > c.members,
		Domain: func(n dc.NodeID) (zone, rack string) { return fmt.Sprint(int(n) % c.zones), "" },
	}
	if !cfg.Worker {
		cfg.Store = &c.stores[n-1]
	}
	return client.NewData(client.New(client.Config{Node: n, Nodes: c}), cfg)
}

func (c *cluster) write(ctx context.Context) (blocks []file.Location, _ error) {
	writer, data := c.client(1), make([]byte, dc.MaxBlockBytes)
	defer writer.Close()
	for range fileBlocks {
		l, err := writer.WriteBlock(ctx, file.Root, data)
		if err != nil {
			return nil, err
		}
		blocks = append(blocks, l)
	}
	return blocks, nil
}

func (c *cluster) read(ctx context.Context, n dc.NodeID, blocks []file.Location) error {
	reader, dst := c.client(n), make([]byte, readBytes)
	defer reader.Close()
	for _, l := range blocks {
		for i := range int64(readsPerBlock) {
			if _, err := reader.ReadBlock(ctx, file.Root, l.Block, l.Nodes, i*dc.MiB, dst); err != nil {
				return err
			}
		}
	}
	return nil
}

// A store is a member's own store, and the others' connection to it. It takes every block and answers every read.
type store struct {
	sent atomic.Int64
	seq  atomic.Uint64
}

func (s *store) NewID() file.BlockID                                  { return file.BlockID{Seq: s.seq.Add(1)} }
func (*store) PutOwn(file.BlockID, file.Ino, []byte, file.Sums) error { return nil }
func (*store) Read(_ file.BlockID, _ int64, dst []byte) (int, error)  { return len(dst), nil }
func (*store) ReadAhead(file.BlockID, int64, int64)                   {}
func (*store) Sync() error                                            { return nil }

func (s *store) Invoke(_ context.Context, _ string, request, reply any, _ ...grpc.CallOption) error {
	if q, ok := request.(*dcpb.BlockReadRequest); ok {
		s.sent.Add(int64(q.Len))
		reply.(*dcpb.BlockReadReply).Data = make([]byte, q.Len)
	}
	return nil
}

func (*store) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return &putStream{}, nil
}

// A putStream answers once, so the writer sends each copy itself.
type putStream struct {
	grpc.ClientStream
	answered bool
}

func (*putStream) SendMsg(any) error { return nil }
func (*putStream) CloseSend() error  { return nil }

func (p *putStream) RecvMsg(any) error {
	if p.answered {
		return io.EOF
	}
	p.answered = true
	return nil
}
