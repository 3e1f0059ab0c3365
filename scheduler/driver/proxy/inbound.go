package proxy

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/pki"
)

const (
	verdictTTL     = 3 * time.Second // for which the daemon's word that a job is placed holds
	verdictTimeout = time.Second     // after which a connection goes on without it
)

// admit serves a connection from another proxy to a port of the task.
func (p *proxy) admit(c *net.TCPConn, port int) {
	id, err := p.awaitIdentity()
	if err != nil {
		p.note("identity", nil, "refused a connection: %v", err)
		return
	}
	var peer pki.Job
	secure := tls.Server(transport{c}, id.config(func(job pki.Job) error { peer = job; return nil }))
	_ = c.SetDeadline(time.Now().Add(handshakeTimeout))
	if err := secure.Handshake(); err != nil {
		host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
		p.note("handshake", nil, "refused a connection from %s, which has not shown a job's certificate: %v", host, err)
		return
	}
	wanted := uint16(port)
	if port == AnyPort && binary.Read(secure, binary.BigEndian, &wanted) != nil {
		return
	}
	if err := p.judge(id.job, peer, port); err != nil {
		p.note("accept "+peer.Name, &peer, "refused a connection: %v", err)
		decline(c, secure, statusRefused, err)
		return
	}
	listening, open := p.mapPort(peer, port, int(wanted))
	if !open {
		decline(c, secure, statusClosed, errClosed)
		return
	}
	local, err := p.dialTask(listening)
	if port == AnyPort && errors.Is(err, unix.ECONNREFUSED) {
		decline(c, secure, statusClosed, errClosed)
		return
	} else if err != nil {
		decline(c, secure, statusUnavailable, fmt.Errorf("the task takes no connection: %w", err))
		return
	}
	defer local.Close()
	if _, err := secure.Write([]byte{byte(statusConnected), 0}); err == nil {
		_ = c.SetDeadline(time.Time{})
		relay(leg{secure, c}, plainLeg(local), resetTimeout)
	}
}

// mapPort applies PortMap to a connection that has arrived at one of Ports. The map also closes the named ports that
// it does not lead to, or a client could get past it. The ingress has its routes instead.
func (p *proxy) mapPort(peer pki.Job, port, wanted int) (listening int, open bool) {
	switch {
	case len(p.PortMap) == 0, peer.IsIngress() && slices.Contains(p.Ingress, port):
		return wanted, true
	case port == AnyPort:
		listening, open = p.PortMap[wanted]
		return listening, open
	}
	return port, slices.Contains(slices.Collect(maps.Values(p.PortMap)), port)
}

// admitPlain serves a connection to a published port.
func (p *proxy) admitPlain(c *net.TCPConn, port int) {
	local, err := p.dialPublished(c, port)
	if err != nil {
		p.note("publish", nil, "the task takes no connection on port %d; it must listen on all addresses: %v",
			port, err)
		return
	}
	relay(plainLeg(c), plainLeg(local), resetTimeout)
}

func (p *proxy) dialTask(port int) (*net.TCPConn, error) {
	if p.OwnAddress {
		return dial(p.gateway, "tcp4", netip.AddrPortFrom(TaskAddress, uint16(port)).String())
	}
	return dial(p.task, "tcp4", "127.0.0.1:"+strconv.Itoa(port))
}

func decline(c *net.TCPConn, secure *tls.Conn, s status, why error) {
	text := why.Error()
	text = text[:min(len(text), math.MaxUint8)]
	_, _ = secure.Write(append([]byte{byte(s), byte(len(text))}, text...))
	flushOnClose(c)
}

// judge says why a job may not connect to one of Ports.
func (p *proxy) judge(own, peer pki.Job, port int) error {
	routed := peer.IsIngress() && slices.Contains(p.Ingress, port)
	// A workspace is no service. It believes whoever reaches its port, which only the gateway may.
	byOwner := peer.UID == own.UID && (peer.SSH || peer.OwnServices && !p.OnDemand)
	implied := routed || byOwner || p.acceptsOneOff(own, peer)
	named := implied || slices.ContainsFunc(p.accepted(), func(item string) bool {
		owner, name := SplitOwner(item)
		return name == peer.Name && (owner == "" && peer.UID == own.UID || peer.OwnedBy(owner))
	})
	switch {
	case !named && peer.UID == own.UID:
		return fmt.Errorf("the spec of %s does not have accept: [%s]", p.Job, peer.Name)
	case !named:
		return fmt.Errorf("the spec of %s does not have accept: [%s/%s]", p.Job, peer.Owner(), peer.Name)
	case !p.isPlaced(Placement{peer.ID, peer.Node}):
		return fmt.Errorf("job %s has no task on node %s any more", peer.Name, peer.Node)
	}
	return nil
}

// A verdict is what is known of a Placement.
type verdict struct {
	refuted         bool // by the last answer
	asked, answered time.Time
}

// isPlaced asks the daemon whether a certificate still tells the truth. Without an answer the last one holds, or else
// the certificate: connections must not depend on the daemon.
func (p *proxy) isPlaced(claim Placement) bool {
	now := time.Now()
	p.mu.Lock()
	v := p.verdicts[claim]
	fresh := !v.refuted && now.Sub(v.answered) < verdictTTL
	if pending := v.asked.After(v.answered) && now.Sub(v.asked) < verdictTimeout; !fresh && !pending && p.daemon != nil {
		v.asked = now
		p.verdicts[claim] = v
		p.report(Report{Ask: &claim})
	}
	p.mu.Unlock()
	answered := fresh || p.await(verdictTimeout, func() bool {
		v = p.verdicts[claim]
		return p.daemon == nil || !v.answered.Before(now)
	})
	if !answered {
		p.change(func() { p.setVerdictLocked(Verdict{Placement: claim, Unknown: true}) })
	}
	return !v.refuted
}

func (p *proxy) setVerdictLocked(answer Verdict) {
	v := p.verdicts[answer.Placement]
	if v.answered = time.Now(); !answer.Unknown {
		v.refuted = !answer.Placed
	}
	p.verdicts[answer.Placement] = v
}

// forgetVerdictsLocked drops those about certificates that have expired.
func (p *proxy) forgetVerdictsLocked() {
	maps.DeleteFunc(p.verdicts, func(_ Placement, v verdict) bool { return time.Since(v.asked) > pki.JobLifetime })
}
