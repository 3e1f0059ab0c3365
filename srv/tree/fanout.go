package tree

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// NodeTimeout is how long a node has to answer, unless the [Call] says otherwise.
const NodeTimeout = 2 * time.Second

// A Fanout sends one request to many nodes at once. Use it through [Gather], [Each] and [Stream].
type Fanout struct {
	Self dc.NodeID
	// OnNode makes one attempt on one node, as client.Client.OnNode does.
	OnNode func(context.Context, dc.NodeID, client.Call) error
	// Members lists the nodes that a Call without Nodes goes to.
	Members func() []Member
}

// A Request is a message with the field `Header header = 1`. The fan-out fills that in, on a copy.
type Request interface {
	proto.Message
	GetHeader() *dcpb.Header
}

// A Call is one request to many nodes. In a large cluster it may pass through a relay, whose id then replaces the
// Node of the caller's principal. A handler that needs to know where the caller is must be told in the request.
type Call struct {
	Method  string // a FullMethodName constant of the generated code
	Request Request
	// Nodes are asked, including those that are said to be down. nil means all members.
	Nodes []Member
	// Timeout is how long each node has for its reply, or for the first message of its stream. 0 means NodeTimeout.
	Timeout time.Duration
	// AtMostOnce must be set if the method is not idempotent. Without it, a node is asked again when its relay fails
	// before it has passed on anything from that node.
	AtMostOnce bool
	// Relayed uses relays however few the nodes are. It is for a caller that asks a large cluster part by part.
	Relayed bool
}

// An Answer is the reply of one node. It must not be changed: that of this node shares memory with the handler's.
type Answer[R any] struct {
	Node  Member
	Reply *R
}

// Missing is a node that gave no answer, or an incomplete one. The kind of Err is dc.Unavailable if the node did not
// answer in time and dc.Unsupported if its version does not know the method. Otherwise Err is the handler's error.
type Missing struct {
	Node Member
	Err  error
}

// Names lists the names of missing nodes.
func Names(missing []Missing) []string {
	var names []string
	for _, m := range missing {
		names = append(names, m.Node.Name)
	}
	return names
}

// Message is a pointer to a generated message. Callers name only R, as in Gather[dcpb.ClockReply].
type Message[R any] interface {
	*R
	proto.Message
}

// Gather calls a unary method on all nodes and returns when each has answered or run out of time. Both lists are in
// the order of the nodes' ids.
func Gather[R any, P Message[R]](ctx context.Context, f *Fanout, c Call) ([]Answer[R], []Missing) {
	var answers []Answer[R]
	missing := Each[R, P](ctx, f, c, func(n Member, reply *R) { answers = append(answers, Answer[R]{n, reply}) })
	slices.SortFunc(answers, func(a, b Answer[R]) int { return cmp.Compare(a.Node.ID, b.Node.ID) })
	return answers, missing
}

// Each is [Gather] for callers that do not keep all replies. It calls receive as they arrive, one at a time.
func Each[R any, P Message[R]](ctx context.Context, f *Fanout, c Call, receive func(Member, *R)) []Missing {
	var missing []Missing
	r := &round{
		fanout: f, call: c, newReply: func() proto.Message { return P(new(R)) },
		onReply: func(n Member, reply proto.Message) error { receive(n, reply.(P)); return nil },
		onEnd: func(n Member, err error) {
			if err != nil {
				missing = append(missing, Missing{n, err})
			}
		},
	}
	_ = r.run(ctx) // if ctx has ended, the nodes that had not answered are missing
	slices.SortFunc(missing, func(a, b Missing) int { return cmp.Compare(a.Node.ID, b.Node.ID) })
	return missing
}

// Stream calls a server-streaming method on all nodes and returns when all streams have ended. The handler must send
// its first message, which may be empty, within the Call's timeout. After that only ctx limits it.
//
// receive gets each node's messages in order. ended is called once for each node: with nil after its last message, or
// with the reason why it is [Missing]. A broken stream is not opened again. The two functions are called one at a time,
// and while one blocks, all nodes wait. An error of receive ends all streams and is returned, as is that of ctx.
func Stream[R any, P Message[R]](
	ctx context.Context, f *Fanout, c Call, receive func(Member, *R) error, ended func(Member, error),
) error {
	r := &round{
		fanout: f, call: c, streaming: true, newReply: func() proto.Message { return P(new(R)) },
		onReply: func(n Member, reply proto.Message) error { return receive(n, reply.(P)) },
		onEnd:   ended,
	}
	return r.run(ctx)
}

// A round is one Call while it runs.
type round struct {
	fanout    *Fanout
	call      Call
	streaming bool
	newReply  func() proto.Message
	relaying  bool // for another node
	cancel    context.CancelFunc
	unrelayed atomic.Int64 // nodes for which no relay was found

	mu      sync.Mutex // held while a callback runs
	onReply func(Member, proto.Message) error
	onEnd   func(Member, error)
	err     error // of onReply
}

func (r *round) run(ctx context.Context) error {
	nodes := r.call.Nodes
	if nodes == nil {
		nodes = r.fanout.Members()
	}
	r.call.Timeout = cmp.Or(r.call.Timeout, NodeTimeout)
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	r.cancel = cancel
	if (len(nodes) > MaxDirect || r.call.Relayed && len(nodes) > 1) && !r.relaying {
		r.askThroughRelays(asking, nodes)
	} else {
		r.askDirectly(asking, nodes)
	}
	return cmp.Or(r.err, ctx.Err())
}

func (r *round) askDirectly(ctx context.Context, nodes []Member) {
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() { r.end(n, r.ask(ctx, n)) })
	}
	wg.Wait()
}

func (r *round) reply(n Member, reply proto.Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		return r.err
	}
	err := r.onReply(n, reply)
	if err != nil && !errors.Is(err, errNotRelayed) {
		r.err = err
		r.cancel()
	}
	return err
}

func (r *round) end(n Member, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil {
		r.onEnd(n, err)
	}
}

func (r *round) ask(ctx context.Context, n Member) error {
	if r.streaming {
		each := func(reply proto.Message) error { return r.reply(n, reply) }
		return r.fanout.stream(ctx, n.ID, r.call, r.newReply, each)
	}
	reply := r.newReply()
	if err := r.fanout.invoke(ctx, n.ID, r.call, reply); err != nil {
		return err
	}
	return r.reply(n, reply)
}

// invoke makes a unary call. This node's own handler runs in the calling goroutine and may be stuck in a system call,
// so the call has a goroutine of its own, which is left behind at the timeout. reply must not be read after an error.
func (f *Fanout) invoke(ctx context.Context, n dc.NodeID, c Call, reply proto.Message) error {
	attempt, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		done <- f.OnNode(attempt, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			return cc.Invoke(ctx, c.Method, withHeader(c.Request, h), reply)
		})
	}()
	if err := await(attempt, done); err == nil || attempt.Err() == nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return &dc.Error{Kind: dc.KindOf(err), Err: err}
	}
	return errTimeout(c.Timeout)
}

// await returns the result from done, or the error of ctx if that ends while there is none.
func await(ctx context.Context, done <-chan error) error {
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	default:
		return ctx.Err()
	}
}

// stream reads the stream of one node to its end.
func (f *Fanout) stream(
	ctx context.Context, n dc.NodeID, c Call, newReply func() proto.Message, receive func(proto.Message) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := errTimeout(c.Timeout)
	first := time.AfterFunc(c.Timeout, func() { cancel(late) })
	defer first.Stop()
	err := f.OnNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		s, err := cc.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, c.Method)
		if err != nil {
			return err
		}
		// After io.EOF from SendMsg, RecvMsg tells how the stream has ended.
		if err := s.SendMsg(withHeader(c.Request, h)); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		_ = s.CloseSend()
		for {
			reply := newReply()
			if err := s.RecvMsg(reply); err == io.EOF {
				return nil
			} else if err != nil {
				return err
			}
			first.Stop()
			if err := receive(reply); err != nil {
				return err
			}
		}
	})
	if err != nil && context.Cause(ctx) == late {
		return late
	}
	return err
}

func errTimeout(after time.Duration) error {
	return dc.Errorf(dc.Unavailable, "", "", "no answer within %s", after)
}

// withHeader returns a copy of req that has the header h.
func withHeader(req Request, h *dcpb.Header) proto.Message {
	m := proto.Clone(req).ProtoReflect()
	m.Set(m.Descriptor().Fields().ByName("header"), protoreflect.ValueOfMessage(h.ProtoReflect()))
	return m.Interface()
}
