package rpc

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
)

const (
	muxCalls      = 2 * dc.MaxInFlightPerClient // under way on one wire; more are refused
	muxMethods    = 4096                        // that one wire may name
	muxIdle       = 64                          // goroutines that wait for the next call: their stacks have grown already
	muxReplyBytes = 4 * dc.MiB                  // answers gathered into one message, unless one alone is larger
)

// A MuxServer serves the calls that other nodes' Muxes send. It must be closed.
type MuxServer struct {
	// Greet, if set before the credentials are made, runs on each new connection of a node before any call.
	Greet Greeting
	// Peers, if set before the server accepts connections, gets each connection of a node.
	Peers *Peers

	services *Local
	admit    grpc.UnaryServerInterceptor

	mu    sync.Mutex
	wires map[*wire]struct{} // nil when closed
	wg    sync.WaitGroup
}

// NewMuxServer serves the unary methods of services. Every call passes admit, with a context that names the peer, as it would pass the interceptors of a
// gRPC server.
func NewMuxServer(services *Local, admit grpc.UnaryServerInterceptor) *MuxServer {
	return &MuxServer{services: services, admit: admit, wires: map[*wire]struct{}{}}
}

// Credentials are those of the gRPC server that shares its port with s: TLS with these settings, after whose handshake wires go to s.
func (s *MuxServer) Credentials(settings *tls.Config) credentials.TransportCredentials {
	return s.CredentialsWithStrangers(settings, nil)
}

// CredentialsWithStrangers is like Credentials, but connections without a certificate go to strangers, unless that is
// nil, and never reach the gRPC server.
func (s *MuxServer) CredentialsWithStrangers(settings *tls.Config, strangers *Strangers) credentials.TransportCredentials {
	settings = settings.Clone()
	settings.NextProtos = s.Greet.offer(wireProtocol, "h2")
	return sharedPort{credentials.NewTLS(settings), settings, s, strangers}
}

type sharedPort struct {
	credentials.TransportCredentials
	settings  *tls.Config
	server    *MuxServer
	strangers *Strangers // may be nil
}

func (p sharedPort) Clone() credentials.TransportCredentials { return p }

// ServerHandshake has the deadline that gRPC has set on raw.
func (p sharedPort) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	under := &watchedConn{Conn: newSocket(raw)}
	conn := tls.Server(under, p.settings)
	if err := p.handshake(conn, raw); err != nil {
		return nil, nil, err
	}
	info := credentials.TLSInfo{State: conn.ConnectionState(), CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}}
	if err := p.server.Greet.run(context.Background(), conn, info.State, under); err != nil {
		return nil, nil, err
	}
	if err := p.server.Peers.add(under, info.State); err != nil {
		return nil, nil, err
	}
	switch {
	case !isWire(info.State) && len(info.State.PeerCertificates) == 0 && p.strangers != nil:
		p.strangers.take(conn, raw)
		return nil, nil, credentials.ErrConnDispatched
	case !isWire(info.State):
		return conn, info, nil
	case len(info.State.PeerCertificates) == 0:
		return nil, nil, errors.New("only nodes of this cluster may open a multiplexed connection")
	}
	under.watch()
	p.server.take(&wire{conn: conn, cork: corkOf(raw)}, &peer.Peer{Addr: raw.RemoteAddr(), LocalAddr: raw.LocalAddr(), AuthInfo: info})
	return nil, nil, credentials.ErrConnDispatched
}

func (p sharedPort) handshake(conn *tls.Conn, raw net.Conn) error {
	if p.strangers != nil {
		remove := p.strangers.handshakes.add(raw)
		defer remove()
	}
	return conn.Handshake()
}

// take serves a wire in a goroutine of its own.
func (s *MuxServer) take(w *wire, from *peer.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.wires == nil {
		w.close()
		return
	}
	s.wires[w] = struct{}{}
	s.wg.Go(func() {
		s.carry(peer.NewContext(context.Background(), from), w)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.wires, w)
	})
}

// Close ends all wires and waits for the calls under way, whose contexts end.
func (s *MuxServer) Close() {
	s.mu.Lock()
	for w := range s.wires {
		w.close()
	}
	s.wires = nil
	s.mu.Unlock()
	s.wg.Wait()
}

// carry serves a wire until it breaks, and then waits for the calls under way, whose contexts have ended.
func (s *MuxServer) carry(ctx context.Context, w *wire) {
	// gRPC clears the deadlines of a connection that it has let go, perhaps after the first read has set its own.
	defer time.AfterFunc(wirePing, func() { _ = w.conn.SetReadDeadline(time.Now().Add(wireSilence)) }).Stop()
	address, err := w.receive(dc.MaxNameBytes)
	if len(address) > 0 {
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(AddressKey, string(address)))
	}
	ctx, stop := context.WithCancel(ctx)
	r := &muxRoad{server: s, ctx: ctx, work: make(chan muxCall), send: w.send, calls: map[uint64]context.CancelFunc{}, idle: make(chan struct{}, muxIdle)}
	r.room.L = &r.mu
	for err == nil {
		var frames []byte
		if frames, err = w.receive(wireCallBytes); err == nil {
			err = r.read(frames)
		}
	}
	w.close()
	stop()
	r.close()
	r.wg.Wait()
}

// A muxRoad is one wire at the server.
type muxRoad struct {
	server *MuxServer
	ctx    context.Context
	wg     sync.WaitGroup
	work   chan muxCall
	idle   chan struct{}      // tokens of waiting goroutines
	send   func([]byte) error // one at a time: by whom has set sending

	methods []localUnary // by number; only the reader uses it
	names   []string

	mu    sync.Mutex
	calls map[uint64]context.CancelFunc
	out   []byte
	spare []byte // for the next
	// sending: a call's goroutine sends its answer, and then those that have gathered. One that a full socket stops is no loss: it has answered.
	sending bool
	room    sync.Cond // signalled when out is taken, and at the end
	pong    bool      // a ping is to be answered
	over    bool
}

type muxCall struct {
	id     uint64
	method localUnary
	name   string
	ctx    context.Context
	cancel context.CancelFunc
	body   []byte
}

func (r *muxRoad) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.over, r.out = true, nil
	r.room.Broadcast()
}

// read starts the calls of one message.
func (r *muxRoad) read(frames []byte) error {
	if len(frames) == 0 {
		r.pinged()
	}
	d := muxReader{b: frames}
	for len(d.b) > 0 {
		switch kind, id := d.number(), d.number(); kind {
		case frameCancel:
			r.mu.Lock()
			cancel := r.calls[id]
			r.mu.Unlock()
			if cancel != nil {
				cancel()
			}
		case frameCall:
			number := d.number()
			if number == uint64(len(r.methods)) && number < muxMethods {
				name := string(d.body())
				r.methods, r.names = append(r.methods, r.server.services.method(name)), append(r.names, name)
			}
			left, body := d.number(), d.body()
			if d.bad || number >= uint64(len(r.methods)) {
				return errMux
			}
			r.begin(muxCall{id: id, method: r.methods[number], name: r.names[number], body: body}, left)
		default:
			return errMux
		}
		if d.bad {
			return errMux
		}
	}
	return nil
}

// pinged has a ping answered, but not by the reader, which must not wait for the socket.
func (r *muxRoad) pinged() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.pong = true; !r.sending {
		r.sending = true
		r.wg.Go(r.flush)
	}
}

// begin hands a call to a goroutine.
func (r *muxRoad) begin(c muxCall, left uint64) {
	if c.method.srv == nil {
		r.reply(c.id, nil, status.Errorf(codes.Unimplemented, "this node does not serve %s", c.name))
		return
	}
	if left > 0 {
		c.ctx, c.cancel = context.WithTimeout(r.ctx, time.Duration(min(left, uint64(dayMicros)))*time.Microsecond)
	} else {
		c.ctx, c.cancel = context.WithCancel(r.ctx)
	}
	r.mu.Lock()
	full := len(r.calls) >= muxCalls
	if !full {
		r.calls[c.id] = c.cancel
	}
	r.mu.Unlock()
	if full {
		c.cancel()
		r.reply(c.id, nil, status.Errorf(codes.Unavailable, "%d calls of one node are under way, the limit", muxCalls))
		return
	}
	select {
	case r.work <- c:
	default:
		r.wg.Go(func() { r.serve(c) })
	}
}

// dayMicros bounds what a caller may say is left, so that it fits a Duration.
const dayMicros = 24 * int64(time.Hour/time.Microsecond)

// serve serves calls until too many others wait for one.
func (r *muxRoad) serve(c muxCall) {
	for {
		r.one(c)
		select {
		case r.idle <- struct{}{}:
		default:
			return
		}
		select {
		case c = <-r.work:
			<-r.idle
		case <-r.ctx.Done():
			return
		}
	}
}

func (r *muxRoad) one(c muxCall) {
	out, err := c.method.desc.Handler(c.method.srv, c.ctx, func(in any) error {
		msg, ok := in.(proto.Message)
		if !ok {
			return status.Errorf(codes.Internal, "%s takes no protobuf message", c.name)
		}
		return decode(c.body, msg)
	}, r.server.admit)
	c.cancel()
	r.mu.Lock()
	delete(r.calls, c.id)
	r.mu.Unlock()
	msg, _ := out.(proto.Message)
	r.reply(c.id, msg, err)
}

// reply queues an answer; it waits while others fill a message.
func (r *muxRoad) reply(id uint64, msg proto.Message, err error) {
	var failure []byte
	if err != nil {
		failure = encodeStatus(err)
	}
	size := 0
	if err == nil {
		size = sizeOf(msg)
	}
	if r.queue(id, msg, size, failure, err) {
		r.flush()
	}
}

// flush sends what has gathered until there is nothing more.
func (r *muxRoad) flush() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.calls) >= muxCrowd {
		r.mu.Unlock()
		runtime.Gosched()
		r.mu.Lock()
	}
	for (len(r.out) > 0 || r.pong) && !r.over {
		b := r.out // any message is a sign of life
		r.out, r.spare, r.pong = r.spare, nil, false
		r.room.Broadcast()
		r.mu.Unlock()
		err := r.send(b)
		r.mu.Lock()
		if cap(b) <= wireKeptBytes {
			r.spare = b[:0]
		}
		if err != nil {
			r.over = true // the wire is closed; the reader may be waiting for room
			r.room.Broadcast()
		}
	}
	r.sending = false
}

// queue adds an answer to what is to be sent; true says that the caller is the one to send it.
func (r *muxRoad) queue(id uint64, msg proto.Message, size int, failure []byte, err error) (flush bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.out) > 0 && len(r.out)+size > muxReplyBytes && !r.over {
		r.room.Wait()
	}
	if r.over {
		return false
	}
	begin := len(r.out)
	if err == nil {
		b := binary.AppendUvarint(append(r.out, frameOK), id)
		b = binary.AppendUvarint(b, uint64(size))
		if r.out, err = encode(b, msg, size); err != nil {
			r.out, failure = b[:begin], encodeStatus(status.Error(codes.Internal, err.Error()))
		}
	}
	if err != nil {
		r.out = appendBody(binary.AppendUvarint(append(r.out, frameError), id), failure)
	}
	if r.sending {
		return false
	}
	r.sending = true
	return true
}

// encodeStatus gives an error's status in bytes.
func encodeStatus(err error) []byte {
	b, failed := proto.Marshal(status.Convert(err).Proto())
	if failed != nil {
		b, _ = proto.Marshal(status.New(codes.Internal, "the error does not encode").Proto())
	}
	return b
}

// decodeStatus is encodeStatus' inverse; it never gives nil.
func decodeStatus(b []byte) error {
	st := status.New(codes.Internal, "").Proto()
	if err := proto.Unmarshal(b, st); err != nil || st.Code == int32(codes.OK) {
		return status.Error(codes.Internal, "an error that does not decode")
	}
	return status.ErrorProto(st)
}
