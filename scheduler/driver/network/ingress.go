package network

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/proxy"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/pki"
)

const (
	// keepListeners is how long the ports of an ingress that has ended stay open for its next task.
	keepListeners = 15 * time.Second
	// Secrets are read again after secretsEvery, or after secretsRetry if the cluster has not answered.
	secretsEvery, secretsRetry = 30 * time.Second, time.Second
	handoverTimeout            = 10 * time.Second
)

// A Secret is one that a user has named in a route.
type Secret struct {
	Name string
	User uint32
}

// Certificate is the name by which the ingress knows the secret.
func (s Secret) Certificate() string { return fmt.Sprintf("secret/%d/%s", s.User, s.Name) }

// IngressConfig is what the ingress needs of its node. All fields are required.
type IngressConfig struct {
	// Watch tells all routes and their secrets once they are known, and after each change, until ctx ends.
	Watch func(ctx context.Context, tell func([]proxy.Route, []Secret))
	// Secret fetches a value for the ingress, which is that job.
	Secret func(ctx context.Context, job uint64, s Secret) ([]byte, error)
	// AwaitGone returns when no live service has the name, or ctx ends.
	AwaitGone func(ctx context.Context, name string)
}

// ingress attends to this node's tasks of the ingress.
type ingress struct {
	*Networks
	IngressConfig

	keeping sync.Mutex
	kept    []int           // copies of the listeners of the latest task
	keeper  *driver.Process // that task
}

// IngressExtension is to be added to the driver of a full member.
func (n *Networks) IngressExtension(cfg IngressConfig) driver.Extension {
	in := &ingress{Networks: n, IngressConfig: cfg}
	return driver.Extension{Began: func(p *driver.Process) {
		if t := p.Task(); (pki.Job{Name: t.Job, UID: t.Owner.Uid, Host: t.Spec.Host}).IsIngress() {
			n.attending.Go(func() { in.attend(p) })
		}
	}}
}

// attend serves a task until that ends, and then keeps its listeners for the next one. Connections wait in them.
func (in *ingress) attend(p *driver.Process) {
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: time.Second, Factor: 1.25}
	for !chans.Closed(p.Done()) && backoff.Wait(in.ctx) {
		if conn, err := p.DialInWorkDir(proxy.IngressSocket); err == nil {
			in.serve(p, conn)
		}
	}
	ctx, cancel := context.WithTimeout(in.ctx, keepListeners)
	defer cancel()
	in.AwaitGone(ctx, pki.IngressJob)
	in.keeping.Lock()
	defer in.keeping.Unlock()
	if in.keeper == p {
		in.keepLocked(nil, nil)
	}
}

func (in *ingress) keepLocked(p *driver.Process, listeners []int) {
	for _, fd := range in.kept {
		_ = unix.Close(fd)
	}
	in.keeper, in.kept = p, listeners
}

func (in *ingress) exchangeListeners(p *driver.Process, conn *net.UnixConn) error {
	_ = conn.SetDeadline(time.Now().Add(handoverTimeout))
	defer conn.SetDeadline(time.Time{})
	in.keeping.Lock()
	err := proxy.SendListeners(conn, in.kept) // it does not block: the socket is new
	in.keeping.Unlock()
	if err != nil {
		return err
	}
	listeners, err := proxy.ReceiveListeners(conn)
	if err == nil {
		in.keeping.Lock()
		defer in.keeping.Unlock()
		in.keepLocked(p, listeners)
	}
	return err
}

// serve sends updates until the connection or the daemon ends.
func (in *ingress) serve(p *driver.Process, conn *net.UnixConn) {
	ctx, cancel := context.WithCancel(in.ctx)
	var senders sync.WaitGroup
	defer senders.Wait()
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	if in.exchangeListeners(p, conn) != nil {
		return
	}
	s := &session{Networks: in.Networks, task: p.Task(), conn: conn}
	secrets := &secretSender{session: s, fetch: in.Secret, changed: make(chan struct{}, 1), sent: map[Secret]string{}}
	senders.Go(func() { s.sendCredentials(ctx) })
	senders.Go(func() {
		in.Watch(ctx, func(routes []proxy.Route, named []Secret) {
			if before := secrets.wanted.Swap(&named); before == nil {
				// A new task serves from its first routes on, so its certificates go first.
				complete := secrets.send(ctx, true)
				senders.Go(func() { secrets.run(ctx, complete) })
			} else if !slices.Equal(*before, named) {
				chans.Wake(secrets.changed)
			}
			s.send(proxy.Update{Routes: &proxy.Routes{All: routes}})
		})
	})
	_, _ = io.Copy(io.Discard, conn)
}

// A secretSender keeps the ingress' copies of secrets up to date.
type secretSender struct {
	session *session
	fetch   func(context.Context, uint64, Secret) ([]byte, error)
	wanted  atomic.Pointer[[]Secret]
	changed chan struct{}
	sent    map[Secret]string // the value and the problem
}

func (s *secretSender) run(ctx context.Context, complete bool) {
	for last := time.Now(); ; {
		pause := secretsEvery - time.Since(last)
		if !complete {
			pause = secretsRetry
		}
		select {
		case <-s.changed:
			complete = s.send(ctx, false) && complete
		case <-time.After(pause):
			complete, last = s.send(ctx, true), time.Now()
		case <-ctx.Done():
			return
		}
	}
}

// send fetches all secrets, or only the new ones. It returns false if the cluster does not answer, and the ingress
// then keeps what it has.
func (s *secretSender) send(ctx context.Context, all bool) bool {
	wanted := map[Secret]bool{}
	for _, secret := range *s.wanted.Load() {
		wanted[secret] = true
		if _, known := s.sent[secret]; known && !all {
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, callTimeout)
		value, err := s.fetch(bounded, s.session.task.Attempt.Job, secret)
		cancel()
		c := &proxy.Certificate{Name: secret.Certificate(), PEM: value}
		if errors.Is(err, dc.Unavailable) || errors.Is(err, dc.NotLeader) ||
			bounded.Err() == context.DeadlineExceeded || ctx.Err() != nil {
			return false
		} else if err != nil {
			c.Problem = err.Error()
		}
		if now := string(c.PEM) + "\n" + c.Problem; now != s.sent[secret] {
			s.sent[secret] = now
			s.session.send(proxy.Update{Certificate: c})
		}
	}
	for secret := range s.sent {
		if !wanted[secret] {
			delete(s.sent, secret)
			s.session.send(proxy.Update{Certificate: &proxy.Certificate{Name: secret.Certificate()}})
		}
	}
	return true
}
