package node

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
	"missingos/srv/internal/longlock"
	"missingos/srv/pki"
	"missingos/srv/rpc"
)

const (
	maxGreetingBytes = 4 * dc.KiB
	// askTimeout bounds the question of who listens at an address. A greeting that asks must still end within the
	// timeout of a handshake.
	askTimeout = 2 * time.Second
)

var (
	errOnlyAsking = errors.New("the connection only asks which daemon listens")
	errOldCopy    = errors.New("this node was started from an old copy of its directory and is closing its replicas")
)

// A greeter decides, before a connection carries any call, whether both ends are the one current daemon of their node.
// See docs/design/cluster.md#old-copies-and-clones.
type greeter struct {
	id      *pki.Identity
	address string
	started time.Duration // by client.BootTime
	history *history
	marks   *peerMarks
	find    func(dc.NodeID) (address string, err error)
	located func(n dc.NodeID, worker bool, address string) // is told where each accepted daemon listens
	removed func(dc.NodeID) bool
	connect func(ctx context.Context, address string) (net.Conn, error)
	end     func(error) // ends the node
	log     *slog.Logger

	// accusation is set from when a peer knows a mark that the directory lacks until the replicas are closed.
	accusation atomic.Pointer[accusation]
	accused    chan struct{} // holds a token when accusation has been set
	refused    atomic.Bool   // this daemon is the later of two
	twin       atomic.Pointer[twin]

	mu    sync.Mutex
	peers map[dc.NodeID]*peerDaemon
}

type accusation struct {
	witness dc.NodeID
	seen    *dcpb.Mark
}

// A twin is a later daemon with this node's identity.
type twin struct {
	address string
	at      time.Time
}

// A daemon is one run of a node.
type daemon struct {
	id      uint64
	address string
	started time.Duration // by this machine's client.BootTime
}

// A peerDaemon is the daemon that is accepted for another node.
type peerDaemon struct {
	admitting longlock.Mutex // one decision at a time; held while asking an address, and taken before mu

	mu sync.Mutex
	daemon
	valid   context.Context // of the daemon's connections
	replace context.CancelFunc
	notices []string
}

// greetAt returns the greeting of the connections that this node makes to an address or, without one, accepts.
func (g *greeter) greetAt(dialed string) rpc.Greeting {
	return func(conn io.ReadWriter, state tls.ConnectionState) (context.Context, error) {
		return g.greet(conn, state, dialed)
	}
}

// greet is the same at both ends. Each round is sent and received before it is acted on, so that closing the
// connection cannot discard what the other end still has to read.
func (g *greeter) greet(conn io.ReadWriter, state tls.ConnectionState, dialed string) (context.Context, error) {
	peer, ok := g.id.Peer(state)
	if !ok {
		return nil, errors.New("the peer presented no node certificate of this cluster")
	}
	other, asking, err := g.hello(conn, false)
	switch {
	case err != nil:
		return nil, err
	case peer == g.id.Node:
		g.meetTwin(other)
		return nil, errOnlyAsking
	case asking:
		return nil, errOnlyAsking
	case g.refused.Load():
		return nil, errors.New("this daemon is the later of two with one identity")
	}
	valid, original := g.admit(peer, other, dialed)
	seen, verdict := g.marks.latest(peer), &dcpb.Verdict{}
	if err := exchange(conn, &dcpb.Verdict{Original: original, Seen: seen}, verdict); err != nil {
		return nil, err
	}
	if original != "" {
		return nil, fmt.Errorf("node %s already runs at %s", peer, original)
	}
	if pki.IsWorker(state) {
		verdict = &dcpb.Verdict{} // a worker must not end this daemon or suspend its replicas
	}
	if err := g.obey(peer, verdict); err != nil {
		return nil, err
	}
	if err := g.history.begin(); err != nil { // a full disk must not cut the node off
		g.log.Warn("cannot record this run: an older copy of the directory may go unnoticed", "err", err)
	}
	mark := &dcpb.Mark{}
	if err := exchange(conn, g.history.publicMark(), mark); err != nil {
		return nil, err
	}
	g.hear(peer, mark)
	if valid.Err() == nil {
		g.located(peer, pki.IsWorker(state), other.address)
	}
	return valid, valid.Err()
}

// hello holds the first round.
func (g *greeter) hello(conn io.ReadWriter, onlyAsking bool) (other daemon, asking bool, err error) {
	in, uptime := &dcpb.Hello{}, client.BootTime()-g.started
	out := &dcpb.Hello{Daemon: g.history.daemon, Address: g.address, UptimeNs: int64(uptime), OnlyAsking: onlyAsking}
	if err := exchange(conn, out, in); err != nil {
		return daemon{}, false, err
	}
	if in.Daemon == 0 {
		return daemon{}, false, errors.New("the greeting names no daemon")
	}
	return daemon{in.Daemon, in.Address, client.BootTime() - time.Duration(in.UptimeNs)}, in.OnlyAsking, nil
}

// obey acts on a peer's verdict about this node.
func (g *greeter) obey(peer dc.NodeID, v *dcpb.Verdict) error {
	if g.removed(peer) {
		return nil // the connection serves only to tell the peer that it was removed
	}
	if v.Original != "" {
		err := g.laterDaemon(v.Original)
		g.refused.Store(true)
		g.end(err)
		return err
	}
	if !g.history.covers(v.Seen) && g.accusation.CompareAndSwap(nil, &accusation{peer, v.Seen}) {
		chans.Wake(g.accused)
	}
	// The accusation may have been another peer's, and may end at any moment: covers has the last word.
	if g.accusation.Load() != nil || !g.history.covers(v.Seen) {
		return errOldCopy
	}
	return nil
}

// suspended tells whether this node's replica of a group must stay closed.
func (g *greeter) suspended(group dc.GroupID) bool {
	return g.accusation.Load() != nil || g.history.suspended(group) // an accusation ends after it is recorded
}

func (g *greeter) laterDaemon(original string) error {
	return dc.Errorf(dc.Exists, "run", g.id.Node.String(),
		"node %s is already running at %s, and this daemon was started later from a copy of its directory; "+
			"to add a node, use `dcd join` with an empty directory; to move this one, stop the other daemon first",
		g.id.Name, original)
}

// admit accepts d as the daemon of a node and closes the connections of its predecessor, unless an earlier daemon still
// answers at the address that the node had. In that case it gives that address. If this node has dialed that address,
// d is the one that answers there.
func (g *greeter) admit(n dc.NodeID, d daemon, dialed string) (valid context.Context, original string) {
	p := g.peer(n)
	p.admitting.Lock()
	defer p.admitting.Unlock()
	p.mu.Lock()
	known, valid := p.daemon, p.valid
	p.mu.Unlock()
	if known.id == d.id {
		return valid, ""
	}
	if known.id == 0 {
		known.address, _ = g.find(n) // empty for a node that is not in the map yet
	}
	// A clone may advertise the address of its original, since that is saved in the directory.
	if known.address != "" && known.address != dialed && (known.address != d.address || known.id != 0) {
		if rival, ok := g.ask(n, known.address, askTimeout); ok && rival.id != d.id && rival.started <= d.started {
			g.log.Warn("refusing a second daemon with the identity of a running node",
				"peer", n.String(), "address", d.address, "original", known.address)
			return nil, known.address
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.replace != nil {
		p.replace()
	}
	p.daemon = d
	p.valid, p.replace = context.WithCancel(context.Background())
	return p.valid, ""
}

// ask finds the daemon of node n that listens at an address.
func (g *greeter) ask(n dc.NodeID, address string, timeout time.Duration) (found daemon, ok bool) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	raw, err := g.connect(ctx, address)
	if err != nil {
		return daemon{}, false
	}
	defer raw.Close()
	greet := func(conn io.ReadWriter, _ tls.ConnectionState) (context.Context, error) {
		found, _, _ = g.hello(conn, true)
		return nil, errOnlyAsking
	}
	_, _, _ = rpc.ClientCredentials(g.id.Client(n), greet).ClientHandshake(ctx, n.String(), raw)
	return found, found.id != 0
}

// checkAlone fails if another daemon of this node answers at address, and tells whether this one does. It needs no
// other node.
func (g *greeter) checkAlone(address string) (reached bool, err error) {
	found, ok := g.ask(g.id.Node, address, dialTimeout)
	if ok && found.id != g.history.daemon {
		g.refused.Store(true)
		return false, g.laterDaemon(address)
	}
	return ok, nil
}

// meetTwin notes a daemon with this node's identity that has asked who listens here.
func (g *greeter) meetTwin(d daemon) {
	if d.id != g.history.daemon && d.started > g.started {
		g.twin.Store(&twin{d.address, time.Now()})
		g.log.Warn("refusing a second daemon with the identity of this node", "address", d.address)
	}
}

func (g *greeter) peer(n dc.NodeID) *peerDaemon {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.peers[n] == nil {
		g.peers[n] = &peerDaemon{}
	}
	return g.peers[n]
}

// hear remembers a mark, if it is one of the daemon that is accepted for n. m may be nil.
func (g *greeter) hear(n dc.NodeID, m *dcpb.Mark) {
	if m.GetRun() == 0 {
		return
	}
	p := g.peer(n)
	p.mu.Lock()
	defer p.mu.Unlock()
	if m.Daemon != p.id {
		return
	}
	if seen := g.marks.latest(n); seen != nil && m.Epoch > seen.Epoch {
		g.log.Warn("a node was started from an old copy of its directory", "peer", n.String())
	}
	g.marks.remember(n, m)
}

// hearNotices keeps what n says about itself, for a status without a leader of meta.
func (g *greeter) hearNotices(n dc.NodeID, notices []string) {
	p := g.peer(n)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.notices = notices
}

func (g *greeter) noticesOf(n dc.NodeID) []string {
	g.mu.Lock()
	p := g.peers[n]
	g.mu.Unlock()
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.notices
}

// exchange sends one message and receives one. Each has two bytes of length, big-endian, before it.
func exchange(conn io.ReadWriter, out, in proto.Message) error {
	b, err := proto.Marshal(out)
	if err != nil {
		return err
	}
	if _, err := conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)); err != nil {
		return err
	}
	var head [2]byte
	if _, err := io.ReadFull(conn, head[:]); err != nil {
		return err
	}
	size := int(binary.BigEndian.Uint16(head[:]))
	if size > maxGreetingBytes {
		return fmt.Errorf("a greeting of %d bytes exceeds the limit of %d", size, maxGreetingBytes)
	}
	b = make([]byte, size)
	if _, err := io.ReadFull(conn, b); err != nil {
		return err
	}
	return proto.Unmarshal(b, in)
}
