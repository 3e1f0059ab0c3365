package address

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"missingos/scheduler/driver"
	"missingos/srv/dc/floating"
	"missingos/srv/dc/retry"
)

// S3 tells this node's task of the S3 endpoint where to listen. The other endpoints that are jobs listen on all
// addresses anyway.
type S3 struct {
	sockets *Sockets
	life    context.Context
	cancel  func()
	telling sync.WaitGroup
}

// NewS3 makes an S3, which must be closed.
func NewS3(sockets *Sockets) *S3 {
	life, cancel := context.WithCancel(context.Background())
	return &S3{sockets: sockets, life: life, cancel: cancel}
}

// Extension is to be added to the driver of a full member.
func (s *S3) Extension() driver.Extension {
	return driver.Extension{Began: func(p *driver.Process) {
		if t := p.Task(); t.Job == s3Job && t.Owner.Uid == 0 && t.Spec.Host {
			s.telling.Go(func() { s.attend(p) })
		}
	}}
}

// Close ends the connections to the task, which keeps its sockets.
func (s *S3) Close() {
	s.cancel()
	s.telling.Wait()
}

// attend serves a task until it ends. It dials only while there are addresses, so a task of an earlier release, which
// has no socket, costs nothing without them.
func (s *S3) attend(p *driver.Process) {
	ctx, cancel := context.WithCancel(s.life)
	defer cancel()
	s.telling.Go(func() {
		select {
		case <-p.Done():
			cancel()
		case <-ctx.Done():
		}
	})
	backoff := retry.Backoff{First: 20 * time.Millisecond, Max: 5 * time.Second, Factor: 1.25}
	for first := true; backoff.Wait(ctx); first = false {
		mapChanged := s.sockets.env.MapChanged()
		if first && p.Adopted() || len(s.sockets.Addresses()) > 0 { // the previous daemon may have sent some
			if conn, err := p.DialInWorkDir(floating.TaskSocket); err == nil {
				s.tell(ctx, conn)
				backoff.Reset()
			}
			continue
		}
		backoff.Reset()
		select {
		case <-mapChanged:
		case <-ctx.Done():
		}
	}
}

// tell sends the addresses, and each change, until the connection or ctx ends.
func (s *S3) tell(ctx context.Context, conn net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	s.telling.Go(func() {
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	})
	send := func(ips []netip.Addr) error {
		_ = json.NewEncoder(conn).Encode(ips) // the reader above sees the end of the connection
		return nil
	}
	if len(s.sockets.Addresses()) == 0 {
		_ = send(nil)
	}
	own, _ := netip.ParseAddrPort(s.sockets.env.Address)
	s.sockets.Watch(ctx, net.TCPAddrFromAddrPort(own), send)
}
