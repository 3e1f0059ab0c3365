package main

import (
	"context"
	"flag"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/rpc"
)

var sizes = flag.String("sizes", "50,500", "the sizes of the clusters of TestInVirtualTime")

// encoded calls a service in this process, and does the leader's part of the encoding: it decodes requests and encodes
// replies. To have something to decode, it encodes the requests as well.
type encoded struct {
	*rpc.Local
	sent *atomic.Int64 // bytes of replies
}

func (e encoded) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	request := in.(proto.Message).ProtoReflect().New().Interface()
	b, err := proto.Marshal(in.(proto.Message))
	if err == nil {
		err = proto.Unmarshal(b, request)
	}
	if err == nil {
		err = e.Local.Invoke(ctx, method, request, out)
	}
	return e.encode(out, err)
}

func (e encoded) encode(reply any, err error) error {
	if err != nil {
		return err
	}
	b, err := proto.Marshal(reply.(proto.Message))
	e.sent.Add(int64(len(b)))
	return err
}

func (e encoded) NewStream(
	ctx context.Context, d *grpc.StreamDesc, method string, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := e.Local.NewStream(ctx, d, method)
	return encodedStream{stream, e}, err
}

type encodedStream struct {
	grpc.ClientStream
	conn encoded
}

func (s encodedStream) RecvMsg(m any) error { return s.conn.encode(m, s.ClientStream.RecvMsg(m)) }

// TestInVirtualTime prints the processor time of the leader and the nodes together, and checks that the leader sends
// each node about as much in a large cluster as in a small one.
func TestInVirtualTime(t *testing.T) {
	fmt.Printf("meta's leader and its nodes in one process, in virtual time\n%s  bytes/heartbeat\n", heading)
	var last figures
	var lastBytes int64
	for size := range strings.SplitSeq(*sizes, ",") {
		nodes, err := strconv.Atoi(size)
		if err != nil || nodes < minNodes {
			t.Fatalf("want at least %d nodes, got %q", minNodes, size)
		}
		synctest.Test(t, func(t *testing.T) {
			f, sent := measureVirtual(t, nodes)
			bytes := sent / f.heartbeats
			fmt.Printf("%s %16d\n", f.row(last), bytes)
			if last.nodes > 0 && bytes > lastBytes*int64(nodes/last.nodes)/2 {
				t.Errorf("%d bytes a heartbeat with %d nodes, but %d with %d", bytes, nodes, lastBytes, last.nodes)
			}
			last, lastBytes = f, bytes
		})
	}
}

func measureVirtual(t *testing.T, nodes int) (f figures, sentBytes int64) {
	kind, _, stop, err := startLeader(nodes)
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	conn := encoded{rpc.NewLocal(), new(atomic.Int64)}
	kind.Register(conn.Local)
	dial := func() (*connection, error) { return &connection{conn, func() {}}, nil }
	c, err := startCluster(t.Context(), config{Nodes: nodes, Conns: 7}, dial)
	if err != nil {
		t.Fatal(err)
	}
	defer c.close()
	runtime.GC() // of the setup
	conn.sent.Store(0)
	if f, err = c.measure(15*time.Second, func() (time.Duration, error) { return processTime(), nil }); err != nil {
		t.Fatal(err)
	}
	return f, conn.sent.Load()
}
