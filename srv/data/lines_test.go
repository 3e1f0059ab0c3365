package data_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// A fault is what is wrong with the way to a node's block service.
type fault struct {
	from   dc.NodeID     // only for this caller, if not 0
	dead   bool          // it refuses calls
	delay  time.Duration // before each call
	frames int           // if not 0: after so many of a block, it dies
	stops  bool          // or is paused instead
	spoils bool          // a bit of the data changes, either way
	old    bool          // it runs 0.9
}

// lines are the connections of a cluster, for datatest.Over.
type lines struct {
	mu     sync.Mutex
	faults map[dc.NodeID]fault
	sent   map[dc.NodeID]int // bytes of blocks, by who sent them
	reads  int
}

func newLines() *lines { return &lines{faults: map[dc.NodeID]fault{}, sent: map[dc.NodeID]int{}} }

func (l *lines) set(f fault, nodes ...dc.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range nodes {
		l.faults[n] = f
	}
}

func (l *lines) counts(sender dc.NodeID) (sentBytes, reads int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sent[sender], l.reads
}

func (l *lines) connect(from, to dc.NodeID, cc grpc.ClientConnInterface) grpc.ClientConnInterface {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.faults[to]
	if f.from != 0 && f.from != from {
		f = fault{}
	}
	return &line{cc, l, from, f}
}

type line struct {
	cc   grpc.ClientConnInterface
	all  *lines
	from dc.NodeID
	f    fault
}

var errDead = dc.Errorf(dc.Unavailable, "call", "", "the node is dead")

func (l *line) begin(ctx context.Context, method string) error {
	if !strings.Contains(method, ".Block/") {
		return nil
	}
	if strings.Contains(method, "/Read") {
		l.all.mu.Lock()
		l.all.reads++
		l.all.mu.Unlock()
	}
	switch {
	case l.f.dead:
		return errDead
	case l.f.old && (method == dcpb.Block_ReadLarge_FullMethodName || method == dcpb.Block_PutSmall_FullMethodName):
		return dc.Errorf(dc.Unsupported, "call", method, "unknown method")
	}
	if !retry.Sleep(ctx, l.f.delay) { // not time.After: see docs/testing.md on timers that are due at once
		return dc.Wrap(ctx.Err(), "call", method)
	}
	return nil
}

// arriving gives a message as it arrives.
func (l *line) arriving(m any) any {
	switch m := m.(type) {
	case *dcpb.BlockPutRequest:
		m = proto.CloneOf(m)
		if l.f.old {
			m.Sums, m.Next = nil, 0
		}
		if l.f.spoils {
			m.Data[0] ^= 1
		}
		return m
	case *dcpb.BlockReadRequest:
		m.Verifies = m.Verifies && !l.f.old
	case *dcpb.BlockReadReply:
		if l.f.spoils {
			m.Data = slices.Clone(m.Data)
			m.Data[len(m.Data)-1] ^= 1
		}
	}
	return m
}

func (l *line) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	err := l.begin(ctx, method)
	if err == nil {
		err = l.cc.Invoke(ctx, method, l.arriving(args), reply, opts...)
	}
	if err == nil {
		l.arriving(reply)
	}
	return err
}

func (l *line) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if err := l.begin(ctx, method); err != nil {
		return nil, err
	}
	s, err := l.cc.NewStream(ctx, d, method, opts...)
	return &lineStream{ClientStream: s, l: l}, err
}

type lineStream struct {
	grpc.ClientStream
	l      *line
	frames int
	broken bool
}

func (s *lineStream) SendMsg(m any) error {
	if q, ok := m.(*dcpb.BlockPutRequest); ok {
		if s.broken = s.l.f.frames > 0 && s.frames == s.l.f.frames; s.broken {
			if s.l.f.stops {
				<-s.Context().Done()
			}
			return errDead
		}
		s.frames++
		s.l.all.mu.Lock()
		s.l.all.sent[s.l.from] += len(q.Data)
		s.l.all.mu.Unlock()
	}
	return s.ClientStream.SendMsg(s.l.arriving(m))
}

func (s *lineStream) RecvMsg(m any) error {
	if s.broken {
		return errDead
	}
	err := s.ClientStream.RecvMsg(m)
	if err == nil {
		s.l.arriving(m)
	}
	return err
}
