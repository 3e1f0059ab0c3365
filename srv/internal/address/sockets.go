package address

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/floating"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/retry"
	"missingos/srv/tree"
	"missingos/storage/command"
)

// Names in the handover.State. Each socket is a descriptor whose name is socketsName, its network and its address.
const (
	socketsName = "address-sockets" // the names of the descriptors
	flagsName   = "address-flags"
)

// Sockets opens the sockets of the daemon's endpoints at the floating addresses. All full members have them, so that
// one can answer as soon as it holds an address. They stay open over a planned restart, and connections wait in them.
type Sockets struct {
	env   *tree.Env
	flags string
	// earlier names the sockets of the previous daemon. They come with the mount, and are in the way until then.
	earlier   []string
	sameFlags bool
	started   chan struct{}

	mu        sync.Mutex
	inherited map[string]*os.File
	open      map[string]syscall.Conn // some may have been closed
}

// NewSockets takes the flags that say where the daemon listens. If they have changed, it uses no earlier socket.
func NewSockets(env *tree.Env, flags string) *Sockets {
	s := &Sockets{
		env: env, flags: flags, started: make(chan struct{}),
		inherited: map[string]*os.File{}, open: map[string]syscall.Conn{},
	}
	s.earlier, _ = handover.Take[[]string](env.Inherited, socketsName)
	earlierFlags, _ := handover.Take[string](env.Inherited, flagsName)
	s.sameFlags = earlierFlags == flags
	return s
}

// Awaited tells whether sockets of the previous daemon are in the way until [Sockets.Start].
func (s *Sockets) Awaited() bool { return len(s.earlier) > 0 }

// Start is for tree.Parts.
func (s *Sockets) Start() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer close(s.started)
	for _, name := range s.earlier {
		if fd, ok := s.env.Inherited.TakeDescriptor(name); ok && s.sameFlags {
			s.inherited[name] = os.NewFile(uintptr(fd), name)
		} else if ok {
			_ = unix.Close(fd)
		}
	}
	return nil
}

// CloseUnclaimed closes the previous daemon's sockets that no endpoint has asked for in time, or when ctx ends.
func (s *Sockets) CloseUnclaimed(ctx context.Context) {
	if !s.Awaited() {
		return
	}
	retry.Sleep(ctx, dc.RestartHold)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, file := range s.inherited {
		_ = file.Close()
	}
	clear(s.inherited)
}

// Addresses lists the floating addresses of the cluster's endpoints.
func (s *Sockets) Addresses() (all []netip.Prefix) {
	for _, a := range s.env.MetaRecord().GetAddresses() {
		if a.Service == "" && !s.env.Worker {
			all = append(all, prefixOf(a))
		}
	}
	return all
}

// Held lists those of [Sockets.Addresses] that the map gives to this node.
func (s *Sockets) Held() (all []netip.Prefix) {
	for _, a := range s.env.MetaRecord().GetAddresses() {
		if a.Service == "" && dc.NodeID(a.Holder) == s.env.Node {
			all = append(all, prefixOf(a))
		}
	}
	return all
}

// Extends tells whether a listener at bound is to listen at a floating address too. One that a flag keeps to the
// loopback, or to another network than those of the node and of the address, stays there.
func (s *Sockets) Extends(bound net.Addr, address netip.Prefix) bool {
	at, _ := netip.ParseAddrPort(bound.String())
	own, _ := netip.ParseAddrPort(s.env.Address)
	return !at.Addr().IsLoopback() && (at.Addr() == own.Addr() || address.Contains(at.Addr()))
}

// Watch calls apply with the addresses at which a listener at bound is to listen too, whenever they change and again
// after it has failed. It returns when ctx ends.
func (s *Sockets) Watch(ctx context.Context, bound net.Addr, apply func([]netip.Addr) error) {
	if s.Awaited() {
		select {
		case <-s.started:
		case <-ctx.Done():
		}
	}
	s.watch(ctx, func(a *command.MetaAddress) bool { return a.Service == "" && s.Extends(bound, prefixOf(a)) }, apply)
}

// WatchAll tells all floating addresses, also those of services, whenever they change. It returns when ctx ends.
func (s *Sockets) WatchAll(ctx context.Context, tell func([]netip.Addr)) {
	s.watch(ctx, func(*command.MetaAddress) bool { return true }, func(ips []netip.Addr) error {
		tell(ips)
		return nil
	})
}

func (s *Sockets) watch(ctx context.Context, wanted func(*command.MetaAddress) bool, apply func([]netip.Addr) error) {
	var applied []netip.Addr
	var failure error
	backoff := retry.Backoff{First: time.Second, Max: 15 * time.Second}
	for ctx.Err() == nil && !s.env.Worker {
		mapChanged := s.env.MapChanged()
		var ips []netip.Addr
		for _, a := range s.env.MetaRecord().GetAddresses() {
			if wanted(a) {
				ips = append(ips, prefixOf(a).Addr())
			}
		}
		var again <-chan time.Time
		if failure != nil || !slices.Equal(ips, applied) {
			err := apply(ips)
			if err != nil && failure == nil {
				s.env.Log.Warn("cannot listen at a floating address", "err", err)
			}
			applied, failure = ips, err
		}
		if failure != nil {
			again = time.After(backoff.Next())
		}
		select {
		case <-ctx.Done():
		case <-mapChanged:
		case <-again:
		}
	}
}

// Extend returns a listener that also has the port of base at the floating addresses, until it is closed.
func (s *Sockets) Extend(base net.Listener) net.Listener {
	at, _ := netip.ParseAddrPort(base.Addr().String())
	if s.env.Worker || !at.Addr().IsGlobalUnicast() {
		return base
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &extended{cancel: cancel, Listener: floating.NewListener(base, s.ListenTCP)}
	l.watching.Go(func() { s.Watch(ctx, base.Addr(), l.Set) })
	return l
}

type extended struct {
	*floating.Listener
	cancel   func()
	watching sync.WaitGroup
}

func (l *extended) Close() error {
	l.cancel()
	l.watching.Wait()
	return l.Listener.Close()
}

// ListenTCP listens at a floating address.
func (s *Sockets) ListenTCP(at netip.AddrPort) (net.Listener, error) {
	return reopen(s, "tcp "+at.String(), net.FileListener, func() (net.Listener, error) {
		return (&net.ListenConfig{Control: floating.FreeBind}).Listen(context.Background(), "tcp", at.String())
	})
}

// ListenUDP is [Sockets.ListenTCP] for UDP.
func (s *Sockets) ListenUDP(at netip.AddrPort) (net.PacketConn, error) {
	return reopen(s, "udp "+at.String(), net.FilePacketConn, func() (net.PacketConn, error) {
		return (&net.ListenConfig{Control: floating.FreeBind}).ListenPacket(context.Background(), "udp", at.String())
	})
}

// ListenAsFlagged listens at the HOST:PORT of a flag, which may stand for all addresses and so for the floating ones.
func (s *Sockets) ListenAsFlagged(address string) (net.Listener, error) {
	return reopen(s, "flag "+address, net.FileListener, func() (net.Listener, error) {
		return net.Listen("tcp", address)
	})
}

// reopen takes the previous daemon's socket of that name, or else a new one, and remembers it for the next daemon.
func reopen[Socket io.Closer](s *Sockets, name string, convert func(*os.File) (Socket, error),
	create func() (Socket, error),
) (socket Socket, err error) {
	name = socketsName + " " + name
	s.mu.Lock()
	defer s.mu.Unlock()
	if file := s.inherited[name]; file != nil {
		delete(s.inherited, name)
		socket, err = convert(file)
		_ = file.Close()
	} else {
		socket, err = create()
	}
	if err != nil {
		return socket, err
	}
	maps.DeleteFunc(s.open, func(_ string, other syscall.Conn) bool { return control(other, func(int) {}) != nil })
	s.open[name] = io.Closer(socket).(syscall.Conn)
	return socket, nil
}

// control calls use with the descriptor of a socket. It fails if that has been closed.
func control(socket syscall.Conn, use func(fd int)) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { use(int(fd)) })
}

// Suspend leaves copies of the sockets in next. Only a holder does: any other node may be followed by the daemon of a
// release that does not know them.
func (s *Sockets) Suspend(next *handover.State) (failures error) {
	if len(s.Held()) == 0 || !chans.Closed(s.started) {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var names []string
	for name, socket := range s.open {
		_ = control(socket, func(fd int) { // one that has been closed is not needed
			copied, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
			if err != nil {
				failures = errors.Join(failures, fmt.Errorf("keep %s: %w", name, err))
				return
			}
			next.PutDescriptor(name, copied)
			names = append(names, name)
		})
	}
	return errors.Join(failures, handover.Put(next, socketsName, names), handover.Put(next, flagsName, s.flags))
}
