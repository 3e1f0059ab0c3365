package sim

import (
	"context"
	"path"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

type faultKind string

const (
	healthy      faultKind = ""
	cut          faultKind = "cut"           // a node's calls fail, and its streams are silent
	noClaims     faultKind = "no claims"     // its requests for claims fail
	silence      faultKind = "silence"       // only its streams are silent, so it loses its leases and claims
	lostReplies  faultKind = "lost replies"  // its changes are applied and not answered
	lostRequests faultKind = "lost requests" // they do not arrive
	lateRequests faultKind = "late requests" // they arrive seconds later
	signals      faultKind = "signals"       // its writes are interrupted
	newLeader    faultKind = "new leader"    // who knows of no claims
	slowCalls    faultKind = "slow calls"    // some of its calls take long, and others overtake them
	slowOpens    faultKind = "slow opens"    // only its opens do
)

// An outage is faults that follow each other.
type outage []faultKind

var outages = []outage{
	{cut},
	{cut, noClaims},
	{cut, noClaims},
	{silence},
	{silence, noClaims},
	{newLeader},
	{newLeader, noClaims},
	{signals},
	{lostReplies},
	{lostReplies, cut},
	{lostReplies, lostRequests, cut},
	{lostReplies, lostRequests, newLeader},
	{lateRequests},
	{lateRequests, cut},
}

const maxLateness = 15 * time.Second

var errNoAnswer = dc.Errorf(dc.Unavailable, "call", "", "no answer")

// A link is the state of a node's calls to all nodes, itself included.
type link struct {
	mu    sync.Mutex
	fault faultKind
	until time.Time
	slow  map[string]time.Duration // by method; this is no fault, so the model excuses nothing for it
}

// delay has all calls of a method take longer on their way to the leader.
func (l *link) delay(method string, by time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.slow == nil {
		l.slow = map[string]time.Duration{}
	}
	l.slow[method] = by
}

func (l *link) delayOf(method string) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slow[method]
}

func (l *link) endFaultAfter(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.until = time.Now().Add(d)
}

func (l *link) state() (_ faultKind, left time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if left = time.Until(l.until); left < 0 {
		return healthy, 0
	}
	return l.fault, left
}

// disturb causes outages on one node until ctx ends.
func (w *world) disturb(ctx context.Context, d *dice, node dc.NodeID) {
	for len(w.plan.outages) > 0 && retry.Sleep(ctx, d.upTo(2*w.plan.pause)) {
		for _, fault := range pick(d, w.plan.outages...) {
			length := d.upTo(dc.OpTimeout)
			switch fault {
			case newLeader:
				length /= 10
			case noClaims, lostRequests: // shorter ones are only delays
				length += pick(d, dc.OpTimeout, 2*dc.OpTimeout)
			default:
				length += pick(d, 0, 0, dc.OpTimeout)
			}
			w.impose(node, fault, length)
		}
	}
}

func (w *world) impose(node dc.NodeID, fault faultKind, length time.Duration) {
	w.history.fault(length)
	w.history.note(node.String(), "FAULT %s for %v", fault, length)
	l := &w.links[node]
	l.mu.Lock()
	l.fault, l.until = fault, time.Now().Add(length)
	l.mu.Unlock()
	if fault == newLeader {
		w.electing <- struct{}{}
		defer func() { <-w.electing }()
		w.cluster.Meta.Resign()
		defer w.cluster.Meta.Lead()
	}
	w.noteFault()
	time.Sleep(length)
}

// A line is a connection from a node, with that node's faults.
type line struct {
	grpc.ClientConnInterface
	*world
	from dc.NodeID
}

func (l line) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	l.delays.sleep(time.Millisecond)
	defer l.delays.sleep(time.Millisecond + l.plan.latency)
	name := path.Base(method)
	if by := l.links[l.from].delayOf(name); by > 0 && !retry.Sleep(ctx, by) {
		return errNoAnswer
	}
	changes := slices.Contains([]string{"Commit", "Append", "SetAttr", "Lock"}, name)
	deliver := func(ctx context.Context, args, reply any) error {
		err := l.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
		if changes || name == "Claim" {
			l.history.note(l.from.String(), "the leader answers %s: %v", name, err)
		}
		return err
	}
	unheard := func() proto.Message { return reply.(proto.Message).ProtoReflect().New().Interface() }
	switch fault, _ := l.links[l.from].state(); {
	case fault == cut, fault == noClaims && name == "Claim", fault == lostRequests && changes:
	case fault == lostReplies && changes:
		_ = deliver(ctx, args, unheard())
	case fault == lateRequests && changes:
		args, reply, lateness := proto.Clone(args.(proto.Message)), unheard(), l.delays.upTo(maxLateness)
		l.history.fault(lateness)
		l.late.Go(func() {
			time.Sleep(lateness)
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dc.OpTimeout)
			defer cancel()
			_ = deliver(ctx, args, reply)
		})
	case fault == slowCalls && l.delays.oneIn(4), fault == slowOpens && name == "Open":
		retry.Sleep(ctx, l.delays.upTo(time.Second/2))
		return deliver(ctx, args, reply)
	default:
		return deliver(ctx, args, reply)
	}
	retry.Sleep(ctx, l.delays.upTo(2*time.Second))
	return errNoAnswer
}

func (l line) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if fault, _ := l.links[l.from].state(); fault == cut {
		retry.Sleep(ctx, l.delays.upTo(time.Second))
		return nil, errNoAnswer
	}
	s, err := l.ClientConnInterface.NewStream(ctx, desc, method, opts...)
	return stream{s, l}, err
}

type stream struct {
	grpc.ClientStream
	line line
}

func (s stream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	s.line.delays.sleep(time.Millisecond)
	if fault, left := s.line.links[s.line.from].state(); fault == cut || fault == silence {
		if !retry.Sleep(s.Context(), left) {
			return errNoAnswer
		}
	}
	return err
}
