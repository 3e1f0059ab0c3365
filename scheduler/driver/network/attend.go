package network

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
)

const (
	firstRetry, lastRetry = 50 * time.Millisecond, 2 * time.Second // pauses between requests for a certificate
	maxQuestions          = 16                                     // of one proxy that are being answered

	settleTimeout = 10 * time.Second // for which a task's end is held back
)

// A session is this daemon's connection to one proxy.
type session struct {
	*Networks
	process *driver.Process
	task    *driver.Task
	conn    *net.UnixConn
	settle  func()
	wanted  chan string // services that the task has looked up; see proxy.Setup.OnDemand
}

// begin attends to a task's proxy in the background.
func (n *Networks) begin(p *driver.Process, child *os.Process) {
	settled, settle := context.WithCancel(n.ctx)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.settled[p] = settled.Done()
	n.attending.Go(func() {
		defer settle()
		n.attend(p, child, settle)
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.settled, p)
	})
}

// awaitSettled holds back a task's end while connections that it has made are waiting for a server. A server refuses a
// job that has left its node, and the task cannot learn of that any more.
func (n *Networks) awaitSettled(p *driver.Process) {
	n.mu.Lock()
	settled := n.settled[p]
	n.mu.Unlock()
	if settled == nil {
		return
	}
	select {
	case <-settled:
	case <-time.After(settleTimeout):
	}
}

// attend serves a task's proxy until that ends, or this daemon does. child is nil if an earlier daemon has started it.
func (n *Networks) attend(p *driver.Process, child *os.Process, settle func()) {
	conn, err := p.DialProxy()
	if err == nil {
		err = (&session{n, p, p.Task(), conn, settle, make(chan string, maxQuestions)}).run(&child)
	}
	if n.ctx.Err() != nil {
		return
	}
	// This does nothing to a task that has ended, which is why a proxy usually does.
	p.Order(shim.Order{Fail: fmt.Sprintf("the proxy of its private network has ended (%v)", err)})
	if child != nil {
		_ = child.Kill()
		_, _ = child.Wait() // an earlier daemon's is this process's child if that has restarted by exec
	}
}

// run sets *child, unless it is set, when the proxy says who it is.
func (s *session) run(child **os.Process) error {
	ctx, cancel := context.WithCancel(s.ctx)
	var senders sync.WaitGroup
	defer senders.Wait()
	defer cancel()
	context.AfterFunc(ctx, func() { s.conn.Close() })
	senders.Go(func() { s.sendCredentials(ctx) })
	if len(s.task.Spec.Publish) > 0 && s.cfg.WatchFloating != nil {
		tell := func(all []netip.Addr) { s.send(proxy.Update{Floating: &proxy.Floating{All: all}}) }
		senders.Go(func() { s.cfg.WatchFloating(ctx, tell) })
	}
	live := s.task.Spec.HasLivePeers() || s.task.ReachesOwnServices()
	if !live {
		senders.Go(func() { s.followPeers(ctx, s.task.Spec.Connect) })
	}
	questions := make(chan struct{}, maxQuestions)
	for in := json.NewDecoder(s.conn); ; {
		var r proxy.Report
		switch err := in.Decode(&r); {
		case err != nil:
			return err
		case r.PID > 0:
			if *child == nil {
				*child, _ = os.FindProcess(r.PID)
			}
			if live && r.Peers != nil { // only the proxy knows what an earlier daemon has told it
				senders.Go(func() { s.followPeers(ctx, r.Peers.Connect) })
			}
		case r.Want != "":
			select {
			case s.wanted <- r.Want:
			default: // the program's resolver will ask again
			}
		case r.Settled:
			s.settle()
		case r.Note != "":
			s.cfg.Note(s.task, r.Note, r.Refused)
		case r.Ask != nil:
			questions <- struct{}{}
			senders.Go(func() {
				s.answer(ctx, *r.Ask)
				<-questions
			})
		}
	}
}

// followPeers sends the endpoints of the services in connect, and passes on each change of the task's peers.
func (s *session) followPeers(ctx context.Context, connect []string) {
	stops := map[string]func(){} // by item of connect
	for {
		for _, item := range connect {
			if stops[item] == nil {
				stops[item] = s.watch(ctx, item)
			}
		}
		var peers *work.Peers
		select {
		case <-ctx.Done():
			for _, stop := range stops {
				stop()
			}
			return
		case <-s.process.NewPeers():
			peers = s.process.Peers()
		case name := <-s.wanted: // beyond the limit it displaces the one that was looked up longest ago
			others := slices.DeleteFunc(slices.Clone(connect), func(item string) bool { return item == name })
			peers = &work.Peers{Connect: append(others[max(0, len(others)+1-dc.MaxConnect):], name)}
		}
		connect = peers.Connect
		for item, stop := range stops {
			if !slices.Contains(connect, item) {
				stop()
				delete(stops, item)
			}
		}
		s.send(proxy.Update{Peers: &proxy.Peers{Connect: connect, Accept: peers.Accept, Aliases: peers.Hosts}})
	}
}

// watch sends the endpoints of an item of connect. None is sent after stop has returned.
func (s *session) watch(ctx context.Context, item string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	_, name := proxy.SplitOwner(item)
	var watching sync.WaitGroup
	tell := func(endpoints []proxy.Endpoint) {
		s.send(proxy.Update{Service: &proxy.Service{Name: name, Endpoints: endpoints}})
	}
	watching.Go(func() {
		if s.task.ReachesOwnServices() && s.cfg.WatchOwn != nil {
			s.cfg.WatchOwn(ctx, name, s.task.Owner.GetUid(), tell)
		} else {
			s.cfg.Watch(ctx, name, tell)
		}
	})
	return func() { cancel(); watching.Wait() }
}

// send blocks while the proxy does not read. The connection keeps concurrent writes apart, and run sees errors.
func (s *session) send(u proxy.Update) { _ = json.NewEncoder(s.conn).Encode(u) }

func (s *session) answer(ctx context.Context, claim proxy.Placement) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	placed, err := s.cfg.Placed(ctx, claim)
	s.send(proxy.Update{Verdict: &proxy.Verdict{Placement: claim, Placed: placed, Unknown: err != nil}})
}

func (s *session) sendCredentials(ctx context.Context) {
	backoff := retry.Backoff{First: firstRetry, Max: lastRetry}
	for ctx.Err() == nil {
		issued, err := s.credentials.get(ctx, s.task.Attempt.Job)
		if err == nil {
			s.send(proxy.Update{Credential: &issued.Credential})
			issued.awaitRenewal(ctx)
			backoff.Reset()
			continue
		}
		pause := backoff.Next()
		if pause < lastRetry && backoff.After(pause) == lastRetry { // once, when it is no passing failure
			s.cfg.Note(s.task, fmt.Sprintf("the job's certificate cannot be issued: %v", err), nil)
		}
		retry.Sleep(ctx, pause)
	}
}
