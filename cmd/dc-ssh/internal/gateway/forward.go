package gateway

import (
	"context"
	"fmt"
	"math"

	"golang.org/x/crypto/ssh"

	"missingos/cmd/dc-ssh/internal/link"
	"missingos/scheduler/driver/proxy"
	"missingos/srv/dc/sshwire"
)

// forward serves one connection of ssh -L, -W or -D (RFC 4254, 7.2).
func (c *connection) forward(offer ssh.NewChannel) {
	var to struct {
		Host   string
		Port   uint32
		Origin []byte `ssh:"rest"`
	}
	if ssh.Unmarshal(offer.ExtraData(), &to) != nil || to.Port == 0 || to.Port > math.MaxUint16 {
		_ = offer.Reject(ssh.ConnectionFailed, "the port is invalid")
		return
	} else if !c.permits("permit-port-forwarding") {
		_ = offer.Reject(ssh.Prohibited, "the certificate does not permit port forwarding")
		return
	}
	r := c.request
	r.Forward = &sshwire.Forward{Host: to.Host, Port: int(to.Port)}
	way, err := ask[*proxy.Forwarding](c.ctx, c.server, r)
	if err != nil {
		_ = offer.Reject(ssh.Prohibited, err.Error())
		return
	}
	service, err := c.connect(way)
	if err != nil {
		_ = offer.Reject(ssh.ConnectionFailed, err.Error())
		return
	}
	defer service.Close()
	channel, requests, err := offer.Accept()
	if err != nil {
		return
	}
	closed := make(chan struct{})
	c.helpers.Go(func() {
		ssh.DiscardRequests(requests)
		close(closed)
	})
	link.Relay(channel, service, closed)
	<-closed // the channel has its buffers until then
}

func (c *connection) connect(way *proxy.Forwarding) (service link.Stream, err error) {
	c.needTask()
	select {
	case <-c.task.ready:
	case <-c.ctx.Done():
		return nil, context.Cause(c.ctx)
	}
	for _, e := range way.Endpoints {
		if service, err = c.reach(way, e); err == nil {
			break
		}
	}
	return service, err
}

// reach has the user's task dial. Users and workers choose the addresses of services, and must not get at what only a
// member can reach. TLS to a private service begins here, so the task sees neither its key nor its bytes.
func (c *connection) reach(way *proxy.Forwarding, e proxy.Endpoint) (link.Stream, error) {
	ctx, cancel := context.WithTimeout(c.ctx, forwardTimeout)
	defer cancel()
	conn, err := c.task.client.DialContext(ctx, "tcp", e.Address)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", e.Address, err)
	}
	if !e.Private {
		return conn.(link.Stream), nil
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	secure, err := way.Handshake(conn, e)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return secure, nil
}
