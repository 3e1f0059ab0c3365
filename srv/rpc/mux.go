package rpc

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
)

// Small calls between two nodes share a connection of their own, a wire (wire.go). A gRPC call costs HTTP/2 headers, a stream's state, and
// two more goroutines on its way, several times what the call itself does here; on the wire it costs its bytes, and calls that come while
// a message is being sent go out in the next one, together. Calls of more than muxCallBytes, streams, and calls to a node that does not know
// of this go beneath, to gRPC.
//
// A message is any number of frames. Numbers are uvarints; a body is its length and its bytes.
//
//	to the server    0, call number, method number (then its name, when the number is new: they count up from 0), microseconds left (0: no deadline), body
//	                 1, call number: the caller has given up
//	to the caller    0, call number, body: the answer; 1, call number, body: an encoded google.rpc.Status
//
// Both sides end a wire that breaks these rules.
const (
	frameCall   = 0
	frameCancel = 1
	frameOK     = 0
	frameError  = 1

	muxCallBytes  = 128 * dc.KiB // a larger call would hold up those behind it
	muxQueueBytes = 1 * dc.MiB   // waiting to be sent; calls beyond it go beneath
	muxDirect     = 16 * dc.KiB  // a caller sends itself while no more than this may be unread: less than a socket takes without blocking
	muxCrowd      = 3            // with so many calls under way more are likely to be ready, and a sender lets them get aboard first
	muxRetry      = time.Second  // between attempts to open a wire after one has failed
	muxRetryPlain = time.Minute  // and after the node had none: it may be upgraded
)

// IdleTimeout is how long a connection stays open without calls, at least. Closing it keeps a node's sockets and pings
// in proportion to the nodes that it works with, not to all that it has ever called.
const IdleTimeout = 2 * time.Minute

// MuxConfig says how to reach a node.
type MuxConfig struct {
	Dial func(context.Context) (net.Conn, error)
	TLS  *tls.Config
	// Address is where the caller listens, if it does; the node's interceptors find it in the metadata, under AddressKey.
	Address string
	// Greet, if set, runs on each new connection before any call.
	Greet Greeting
	// OpenAfter is how many calls must succeed beneath before each attempt to open a wire. It saves the handshake with
	// a node that is rarely called, or that does not answer.
	OpenAfter int
}

// AddressKey is the metadata of a request that tells where its sender listens.
const AddressKey = "dc-address"

// A Mux is a connection to one node whose small calls share a wire. It must be closed.
type Mux struct {
	cc   grpc.ClientConnInterface
	cfg  MuxConfig
	ctx  context.Context // of wires; ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup

	mu      sync.Mutex
	link    *link // nil: none is open
	opening bool
	closed  bool
	retry   time.Time // not before
	beneath int       // calls that have succeeded for want of a wire, since the last one ended or failed to open
}

var _ grpc.ClientConnInterface = (*Mux)(nil)

// NewMux makes one over a gRPC connection to the same node, which stays the caller's to close, after the Mux. Nothing is sent yet.
func NewMux(cc grpc.ClientConnInterface, cfg MuxConfig) *Mux {
	ctx, stop := context.WithCancel(context.Background())
	return &Mux{cc: cc, cfg: cfg, ctx: ctx, stop: stop}
}

// Close ends all calls under way with Unavailable and waits until nothing is sent any more.
func (m *Mux) Close() {
	m.mu.Lock()
	m.closed = true
	m.mu.Unlock()
	m.stop()
	m.wg.Wait()
}

// NewStream opens a stream of the connection beneath.
func (m *Mux) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return m.cc.NewStream(ctx, d, method, opts...)
}

// Invoke makes one call. Call options are for calls that go beneath; small calls have none that matter here.
func (m *Mux) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	in, ok := args.(proto.Message)
	out, ok2 := reply.(proto.Message)
	if !ok || !ok2 {
		return m.cc.Invoke(ctx, method, args, reply, opts...)
	}
	size := sizeOf(in)
	l := m.open()
	if l == nil {
		return m.invokeWithoutWire(ctx, method, args, reply, opts)
	}
	if size > muxCallBytes {
		return m.cc.Invoke(ctx, method, args, reply, opts...)
	}
	if err := ctx.Err(); err != nil {
		return status.FromContextError(err).Err()
	}
	id, answer, ok := l.call(ctx, method, in, size)
	if !ok {
		return m.cc.Invoke(ctx, method, args, reply, opts...)
	}
	select {
	case a := <-answer:
		if a.err != nil {
			return a.err
		}
		return decode(a.body, out)
	case <-ctx.Done():
		l.cancel(id)
		return status.FromContextError(ctx.Err()).Err()
	}
}

func (m *Mux) invokeWithoutWire(ctx context.Context, method string, args, reply any, opts []grpc.CallOption) error {
	err := m.cc.Invoke(ctx, method, args, reply, opts...)
	if err == nil {
		m.mu.Lock()
		m.beneath++
		m.mu.Unlock()
	}
	return err
}

// open gives the link to use; nil for none. The first call after a break goes beneath, so that nobody waits for a wire to open.
func (m *Mux) open() *link {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.link != nil || m.closed || m.opening || m.beneath < m.cfg.OpenAfter || time.Now().Before(m.retry) {
		return m.link
	}
	m.opening = true
	m.wg.Go(func() {
		err := m.run()
		m.mu.Lock()
		defer m.mu.Unlock()
		m.opening, m.beneath = false, 0
		m.retry = time.Now().Add(muxRetry)
		if errors.Is(err, errNoWire) {
			m.retry = time.Now().Add(muxRetryPlain)
		}
	})
	return nil
}

// run opens a wire and reads it until it breaks.
func (m *Mux) run() error {
	ctx, stop := context.WithCancel(m.ctx)
	defer stop()
	w, err := dialWire(ctx, m.cfg)
	if err != nil {
		return err
	}
	defer w.close()
	defer context.AfterFunc(ctx, w.close)()
	l := &link{methods: map[string]uint64{}, calls: map[uint64]muxWait{}, wake: make(chan struct{}, 1), send: w.send}
	m.mu.Lock()
	m.link = l
	m.mu.Unlock()
	m.wg.Go(func() {
		l.run(ctx)
		stop()
	})
	for err == nil {
		var frames []byte
		if frames, err = w.receive(wireAnswerBytes); err == nil {
			err = l.answered(frames)
		}
	}
	m.mu.Lock()
	m.link = nil // before the calls end: their retries must not find it
	m.mu.Unlock()
	l.fail(err)
	return err
}

type muxAnswer struct {
	body []byte
	err  error
}

// A muxWait is a call under way.
type muxWait struct {
	answer chan muxAnswer
	end    uint64 // the link's queued, with its frame
}

// A link is an open wire with the calls under way on it. One goroutine at a time sends: a caller, its own frame and those that have gathered, for
// that is two switches of goroutines less; or, when that could block it (the node reads nothing, and the socket is full), the link's own.
type link struct {
	wake chan struct{}
	send func([]byte) error // one at a time: by whom has set sending

	mu      sync.Mutex
	out     []byte // frames to send
	spare   []byte // for the next
	sending bool
	methods map[string]uint64
	calls   map[uint64]muxWait
	queued  uint64 // bytes of frames so far
	read    uint64 // those of them that the node is known to have read, as it has answered the last
	ping    bool   // one is due
	last    uint64 // call number
	checked uint64 // last, at the previous check for idleness
	over    bool
}

// run sends what callers leave to it, and pings, until ctx ends or the link is idle.
func (l *link) run(ctx context.Context) {
	pings := time.NewTicker(wirePing)
	defer pings.Stop()
	idle := time.NewTicker(IdleTimeout)
	defer idle.Stop()
	for {
		select {
		case <-l.wake:
		case <-idle.C:
			if l.endIfIdle() {
				return
			}
		case <-pings.C:
			l.mu.Lock()
			l.ping = true
			l.mu.Unlock()
		case <-ctx.Done():
			return
		}
		for l.pass(math.MaxUint64) {
		}
	}
}

// endIfIdle makes the link refuse further calls, which then go beneath, if it has had none since the last check.
func (l *link) endIfIdle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.over = l.over || l.last == l.checked && len(l.calls) == 0
	l.checked = l.last
	return l.over
}

// pass sends what has gathered, unless another does, or more than unreadBytes might then be unread; more says that there is more.
func (l *link) pass(unreadBytes uint64) (more bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.sending || l.over || len(l.out) == 0 && !l.ping:
		return false
	case l.queued-l.read > unreadBytes:
		return true
	}
	b, ping := l.out, l.ping
	l.out, l.spare, l.sending, l.ping = l.spare, nil, true, false
	l.mu.Unlock()
	var err error // a wire that fails is closed, which ends the link
	if len(b) > 0 {
		err = l.send(b)
	}
	if ping && err == nil {
		err = l.send(nil)
	}
	l.mu.Lock()
	l.sending = false
	if cap(b) <= wireKeptBytes {
		l.spare = b[:0]
	}
	return err == nil && (len(l.out) > 0 || l.ping)
}

// call queues one call; ok is false if it cannot go by this link.
func (l *link) call(ctx context.Context, method string, in proto.Message, size int) (id uint64, answer chan muxAnswer, ok bool) {
	left := uint64(0)
	if at, has := ctx.Deadline(); has {
		left = uint64(max(1, time.Until(at).Microseconds()))
	}
	answer = make(chan muxAnswer, 1)
	id, crowd, ok := l.queue(method, in, size, left, answer)
	if !ok {
		return 0, nil, false
	}
	if crowd {
		runtime.Gosched()
	}
	if l.pass(muxDirect) { // what has gathered meanwhile is not this caller's to wait for
		chans.Wake(l.wake)
	}
	return id, answer, true
}

// queue adds a call's frame to what is to be sent; crowd says that it is the first there, and others are likely to follow.
func (l *link) queue(method string, in proto.Message, size int, left uint64, answer chan muxAnswer) (id uint64, crowd, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.over || len(l.out)+size > muxQueueBytes {
		return 0, false, false
	}
	l.last++
	begin := len(l.out)
	b := binary.AppendUvarint(append(l.out, frameCall), l.last)
	number, known := l.methods[method]
	if !known {
		number = uint64(len(l.methods))
	}
	b = binary.AppendUvarint(b, number)
	if !known {
		b = appendBody(b, method)
	}
	b = binary.AppendUvarint(b, left)
	b = binary.AppendUvarint(b, uint64(size))
	b, err := encode(b, in, size)
	if err != nil {
		l.out = b[:begin]
		return 0, false, false // the connection beneath says what is wrong
	}
	l.out = b
	l.methods[method] = number
	l.queued += uint64(len(b) - begin)
	l.calls[l.last] = muxWait{answer, l.queued}
	return l.last, begin == 0 && len(l.calls) > muxCrowd, true
}

func appendBody[S ~string | ~[]byte](b []byte, s S) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// cancel forgets a call whose caller has given up.
func (l *link) cancel(id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, under := l.calls[id]; !under || l.over {
		return
	}
	delete(l.calls, id)
	begin := len(l.out)
	l.out = binary.AppendUvarint(append(l.out, frameCancel), id)
	l.queued += uint64(len(l.out) - begin)
	chans.Wake(l.wake)
}

// answered hands out the answers of one message.
func (l *link) answered(frames []byte) error {
	d := muxReader{b: frames}
	for len(d.b) > 0 {
		kind, id, body := d.number(), d.number(), d.body()
		if d.bad || kind > frameError {
			return errMux
		}
		a := muxAnswer{body: body}
		if kind == frameError {
			a.err = decodeStatus(body)
		}
		l.mu.Lock()
		call, under := l.calls[id]
		delete(l.calls, id)
		l.read = max(l.read, call.end)
		l.mu.Unlock()
		if under {
			call.answer <- a
		}
	}
	return nil
}

// fail ends the calls under way: their outcome is unknown.
func (l *link) fail(err error) {
	if errors.Is(err, io.EOF) {
		err = errors.New("the node has ended the connection")
	}
	l.mu.Lock()
	calls := l.calls
	l.over, l.calls, l.out = true, nil, nil
	l.mu.Unlock()
	for _, call := range calls {
		call.answer <- muxAnswer{err: status.Error(codes.Unavailable, err.Error())}
	}
}

var errMux = errors.New("cannot decode a message of the multiplexed connection")

// A muxReader takes a message apart; bad is set at the first damage and stays.
type muxReader struct {
	b   []byte
	bad bool
}

func (d *muxReader) number() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.bad, d.b = true, nil
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *muxReader) body() []byte {
	n := d.number()
	if n > uint64(len(d.b)) {
		d.bad, d.b = true, nil
		return nil
	}
	body := d.b[:n:n]
	d.b = d.b[n:]
	return body
}
