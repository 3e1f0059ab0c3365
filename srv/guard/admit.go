package guard

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// Config is what a Guard needs. All fields are required.
type Config struct {
	Self dc.NodeID
	// Worker returns the node at the other end of a request if that is a worker, and otherwise 0.
	Worker func(context.Context) dc.NodeID
	Rules  func() *policy.Rules
	// Changed returns a channel that is closed when the rules may have changed.
	Changed func() <-chan struct{}
	Records *Records
	Audit   func(dc.AuditEvent)
}

// A Guard applies the rows of all services of a node.
type Guard struct {
	cfg  Config
	rows Table
}

// New makes a Guard to which every method is closed.
func New(cfg Config) *Guard { return &Guard{cfg: cfg, rows: Table{}} }

// Add takes the rows of a service. It must be called before the node serves.
func (g *Guard) Add(t Table) error {
	for method, row := range t {
		if _, taken := g.rows[method]; taken {
			return fmt.Errorf("%s has two rows in the guard", method)
		}
		g.rows[method] = row
	}
	return nil
}

// Class returns the class of a method.
func (g *Guard) Class(method string) Class { return g.rows[method].Class }

// Remote is the hook for requests from other nodes. The principal's node must have been compared with the peer.
func (g *Guard) Remote() rpc.Guard { return hook{g, true} }

// Local is the hook for the node's calls to itself.
func (g *Guard) Local() rpc.Guard { return hook{g, false} }

type hook struct {
	*Guard
	remote bool
}

type request interface {
	proto.Message
	GetHeader() *dcpb.Header
}

func (h hook) Enter(ctx context.Context, method string) (context.Context, error) {
	var worker dc.NodeID
	if h.remote {
		worker = h.cfg.Worker(ctx)
	}
	if worker != 0 && h.Class(method) == Members {
		return nil, h.refuse(dc.System(worker), method, errClosed(worker))
	}
	if worker != sender(ctx) { // a handler's own calls in process inherit its context
		ctx = context.WithValue(ctx, workerKey{}, worker)
	}
	return ctx, nil
}

func errClosed(worker dc.NodeID) error {
	return dc.Errorf(dc.Denied, "", "", "node %s is a worker, and only full members may do this", worker)
}

func (h hook) Admit(ctx context.Context, method string, req any) error {
	if r, ok := h.restricted(ctx, method, req); ok {
		_, err := h.judge(ctx, method, r, false)
		return err
	}
	return nil
}

func (h hook) AdmitStream(ctx context.Context, method string, first any) (rpc.StreamGuard, error) {
	r, restricted := h.restricted(ctx, method, first)
	if !restricted && !h.mayBeRestrictedLater(method, r) {
		return nil, nil
	}
	s := &stream{hook: h, method: method, first: proto.CloneOf(r)}
	if !restricted {
		return s, nil
	}
	c, err := h.judge(ctx, method, r, false)
	if err != nil {
		return nil, err
	}
	s.call, s.header = *c, proto.CloneOf(r.GetHeader())
	return s, nil
}

// mayBeRestrictedLater tells whether a new rule could refuse a running stream. r may be nil.
func (h hook) mayBeRestrictedLater(method string, r request) bool {
	row := h.rows[method]
	return r != nil && row.Class == User && row.Check != nil && !rpc.Principal(r.GetHeader()).Daemon()
}

// restricted tells whether a request needs judging. In mode open without rules, those of members do not.
func (h hook) restricted(ctx context.Context, method string, req any) (request, bool) {
	r, ok := req.(request)
	if !ok {
		return nil, false // Raft, and joining
	}
	if FromWorker(ctx) {
		return r, h.Class(method) != Open
	}
	via, rules := r.GetHeader().GetPrincipal().GetVia(), h.cfg.Rules()
	switch {
	case via.GetWorker() || via.GetUnchecked():
		return r, true
	case rules == nil && !via.GetNarrowed() && !via.GetAnonymous():
		return r, false
	}
	p := rpc.Principal(r.GetHeader())
	return r, !p.Daemon() && (rules.Enforce() && !identified(p) || !rules.Free(p, ""))
}

// identified tells whether p is more than a uid that some kernel has reported.
func identified(p dc.Principal) bool {
	return p.Job != "" || p.Via != nil && (p.Via.Login != 0 || p.Via.Web)
}

// judge establishes who calls, and runs the row's check.
func (h hook) judge(ctx context.Context, method string, r request, again bool) (*Call, error) {
	c, err := h.identify(ctx, method, r)
	if err != nil {
		return nil, err
	}
	c.Again = again
	if check := h.rows[method].Check; check != nil {
		err = check(h.asDaemon(ctx), c)
	}
	if again && !errors.Is(err, dc.Denied) && !errors.Is(err, dc.NotOwner) {
		return c, nil // the handler deals with what has changed since, such as a table that is gone
	}
	return c, err
}

func (h hook) identify(ctx context.Context, method string, r request) (c *Call, err error) {
	header, class := r.GetHeader(), h.Class(method)
	claimed := rpc.Principal(header)
	c = &Call{Who: claimed, Group: dc.GroupID(header.GetGroup()), Request: r, Remote: h.remote, records: h.cfg.Records}
	switch worker := sender(ctx); {
	case worker != 0:
		if c.Who, err = h.verify(ctx, worker, claimed, class); err == nil {
			c.Worker, header.Principal = true, rpc.PrincipalHeader(c.Who)
		}
	case claimed.Via != nil && claimed.Via.Worker:
		if c.Worker = true; class != User && class != Busy {
			err = dc.Errorf(dc.Denied, "", "", "this may not be done for a caller on a worker")
		}
	case class != Node && h.cfg.Rules().Enforce() && !identified(claimed):
		err = dc.Errorf(dc.Denied, "", "",
			"the cluster is in mode enforce, and uid %d is not logged in; run `dcctl login USER`", claimed.UID)
	}
	if err != nil {
		return nil, h.refuse(claimed, method, err)
	}
	c.Modes = c.Worker || c.Who.NeedsModes()
	return c, nil
}

// verify returns the principal for whom a worker's request is served.
func (h hook) verify(ctx context.Context, worker dc.NodeID, claimed dc.Principal, class Class) (dc.Principal, error) {
	if class == Busy && claimed.Daemon() {
		return dc.System(worker), h.cfg.Records.busy(ctx, worker)
	}
	who, err := h.cfg.Records.Verify(ctx, worker, claimed)
	if class == Node && errors.Is(err, dc.Denied) {
		return dc.System(worker), nil
	}
	return who, err
}

func (h hook) asDaemon(ctx context.Context) context.Context {
	return dc.WithPrincipal(ctx, dc.System(h.cfg.Self))
}

// refuse audits a refusal. who may be a mere claim, so the line names no key.
func (h hook) refuse(who dc.Principal, method string, err error) error {
	if who.Key() != "" {
		via := *who.Via
		via.Key, who.Via = "", &via
	}
	name := strings.Replace(method[strings.LastIndexByte(method, '.')+1:], "/", ".", 1)
	if errors.Is(err, dc.Denied) {
		h.cfg.Audit(dc.AuditEvent{Who: who, Act: "call", Path: name, Result: err.Error()})
	}
	return dc.Wrap(err, "admit", name)
}

// A stream is one that is judged again while it runs. Its fields do not change. header and call are set only if it was
// judged at its first message, as those of workers always are.
type stream struct {
	hook
	method string
	first  request      // as it arrived
	header *dcpb.Header // as it was admitted
	call   Call
}

func (s *stream) Later(ctx context.Context, message any) error {
	if !FromWorker(ctx) {
		return nil
	}
	if r, ok := message.(request); ok && r.GetHeader() != nil {
		m := r.ProtoReflect()
		m.Set(m.Descriptor().Fields().ByName("header"), protoreflect.ValueOfMessage(s.header.ProtoReflect()))
	}
	later := s.rows[s.method].Later
	if later == nil {
		return nil
	}
	c := s.call
	c.Request = message
	return later(s.asDaemon(ctx), &c)
}

// Revocable is false for the streams that a worker's daemon always has, such as that of the map.
func (s *stream) Revocable() bool { return !s.call.Who.Daemon() || s.Class(s.method) != Node }

// Recheck waits for as long as nothing restricts the caller, so that an idle stream causes no work.
func (s *stream) Recheck(ctx context.Context) error {
	for {
		changed := s.cfg.Changed()
		if _, ok := s.restricted(ctx, s.method, s.first); ok {
			_, err := s.judge(ctx, s.method, proto.CloneOf(s.first), true)
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}
