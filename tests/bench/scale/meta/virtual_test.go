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

	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

var sizes = flag.String("sizes", "50,500", "the sizes of the clusters of TestInVirtualTime")

// direct calls the service in this process, with the leader's part of the encoding: it decodes the request and encodes
// the reply, whose size it adds to sent. To have something to decode, it encodes the request as well.
func direct[In, Out proto.Message](method call[In, Out], sent *atomic.Int64) call[In, Out] {
	return func(ctx context.Context, in In) (out Out, err error) {
		request := in.ProtoReflect().New().Interface().(In)
		b, err := proto.Marshal(in)
		if err == nil {
			err = proto.Unmarshal(b, request)
		}
		if err == nil {
			out, err = method(ctx, request)
		}
		if err == nil {
			b, err = proto.Marshal(out)
			sent.Add(int64(len(b)))
		}
		return out, err
	}
}

// inProcess carries the other calls, and encodes the messages of streams as the leader would.
type inProcess struct {
	*rpc.Local
	service dcpb.MetaServer
}

func (p *inProcess) RegisterService(d *grpc.ServiceDesc, service any) {
	if meta, ok := service.(dcpb.MetaServer); ok {
		p.service = meta
	}
	p.Local.RegisterService(d, service)
}

func (p *inProcess) NewStream(
	ctx context.Context, d *grpc.StreamDesc, method string, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := p.Local.NewStream(ctx, d, method)
	return encodedStream{stream}, err
}

type encodedStream struct{ grpc.ClientStream }

func (s encodedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err == nil {
		_, err = proto.Marshal(m.(proto.Message))
	}
	return err
}

// TestInVirtualTime prints the processor time of the leader and the nodes together, and checks that the reply to a
// heartbeat does not grow in proportion to the cluster.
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
	p := &inProcess{Local: rpc.NewLocal()}
	kind.Register(p)
	var sent, other atomic.Int64
	conn := &connection{p, func() {}, direct(p.service.Heartbeat, &sent), direct(p.service.NodeChanges, &other)}
	dial := func() (*connection, error) { return conn, nil }
	c, err := startCluster(t.Context(), config{Nodes: nodes, Conns: 7}, dial)
	if err != nil {
		t.Fatal(err)
	}
	defer c.close()
	runtime.GC() // of the setup
	sent.Store(0)
	if f, err = c.measure(10*time.Second, func() (time.Duration, error) { return processTime(), nil }); err != nil {
		t.Fatal(err)
	}
	return f, sent.Load()
}
