package guard

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

const (
	member, worker = dc.NodeID(1), dc.NodeID(2)
	status, watch  = dcpb.Meta_Status_FullMethodName, dcpb.Meta_Watch_FullMethodName
)

var alice = dc.Principal{UID: 1001, GID: 1001, Node: worker, Via: &dc.Delegation{Login: 7, Subject: 1001}}

// A world is a node that serves Meta.Status and Meta.Watch under a guard, and the replicated state behind it.
type world struct {
	dcpb.UnimplementedMetaServer
	client dcpb.MetaClient
	peer   dc.NodeID // the worker that calls, or 0
	rules  *policy.Rules
	served dc.Principal // by the last call

	mu        sync.Mutex
	logins    []*dcpb.AuthLogin
	down      bool
	questions int
	changed   chan struct{} // closed by setRules
}

func newWorld(t *testing.T, row Row) *world {
	login := &dcpb.AuthLogin{Principal: rpc.PrincipalHeader(alice), ExpiresMs: time.Now().Add(time.Hour).UnixMilli()}
	w := &world{peer: worker, logins: []*dcpb.AuthLogin{login}, changed: make(chan struct{})}
	records := NewRecords(w, time.Now)
	go records.Run(t.Context())
	g := New(Config{
		Self: member, Records: records, Audit: func(dc.AuditEvent) {},
		Worker: func(context.Context) dc.NodeID { return w.peer }, Rules: w.Rules, Changed: w.Changed,
	})
	if err := g.Add(Table{status: row, watch: row}); err != nil {
		t.Fatal(err)
	}
	local := rpc.NewLocal()
	local.Guard, w.client = g.Remote(), dcpb.NewMetaClient(local)
	dcpb.RegisterMetaServer(local, w)
	return w
}

func (w *world) Logins(context.Context, []uint64) ([]*dcpb.AuthLogin, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.questions++; w.down {
		return nil, dc.Unavailable
	}
	return slices.Clone(w.logins), nil
}

func (w *world) Placed(context.Context, []uint64) ([]*work.Placed, error) { return nil, nil }

func (w *world) set(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
}

func (w *world) Rules() *policy.Rules {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rules
}

func (w *world) Changed() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}

func (w *world) setRules(rules *policy.Rules) {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.changed)
	w.rules, w.changed = rules, make(chan struct{})
}

func (w *world) Status(_ context.Context, req *dcpb.MetaStatusRequest) (*dcpb.MetaStatusReply, error) {
	w.set(func() { w.served = rpc.Principal(req.Header) })
	return &dcpb.MetaStatusReply{}, nil
}

func (w *world) Watch(_ *dcpb.MetaWatchRequest, out grpc.ServerStreamingServer[dcpb.MetaWatchReply]) error {
	<-out.Context().Done()
	return out.Context().Err()
}

func header(p dc.Principal) *dcpb.Header { return &dcpb.Header{Principal: rpc.PrincipalHeader(p)} }

func (w *world) call(t *testing.T, p dc.Principal) error {
	_, err := w.client.Status(t.Context(), &dcpb.MetaStatusRequest{Header: header(p)})
	return err
}

func TestAWorkersPrincipalComesFromTheRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Row{Class: User})
		claim := dc.Principal{UID: 1001, Groups: []uint32{0}, Node: worker, PID: 5, Job: "other"}
		claim.Via = &dc.Delegation{Login: 7, Admin: true, Believed: true}
		if err := w.call(t, claim); err != nil {
			t.Fatal(err)
		}
		p := w.served
		if p.GID != 1001 || len(p.Groups) > 0 || p.Job != "" || p.PID != 5 || p.Privileged() || p.Via.Believed ||
			!p.Via.Worker {
			t.Errorf("the handler got %+v, %+v", p, p.Via)
		}
	})
}

func TestALoginEndsInTime(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(*world)
		want error
	}{
		"logout":       {func(w *world) { w.logins = nil }, dc.Denied},
		"meta is down": {func(w *world) { w.down = true }, dc.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, Row{Class: User})
				stream, err := w.client.Watch(t.Context(), &dcpb.MetaWatchRequest{Header: header(alice)})
				if err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute)
				w.set(func() { c.end(w) })
				ended := time.Now()
				if _, err := stream.Recv(); !errors.Is(err, c.want) || time.Since(ended) > 8*time.Second {
					t.Errorf("the stream ended after %v with %v, want %v", time.Since(ended), err, c.want)
				}
				if err := w.call(t, alice); !errors.Is(err, c.want) {
					t.Errorf("a call: %v, want %v", err, c.want)
				}
			})
		})
	}
}

func TestANewRuleEndsAStreamThatNoRuleHadRestricted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w *world
		w = newWorld(t, Row{Class: User, Check: func(_ context.Context, c *Call) error {
			if w.Rules().Decide(c.Who, dc.VerbRead, "lock", true).Allow {
				t.Error("a caller whom no rule names is checked")
				return nil
			}
			return dc.Denied
		}})
		w.peer = 0
		bob := dc.Principal{UID: 5, Node: member, Via: &dc.Delegation{Believed: true}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		stream, err := w.client.Watch(ctx, &dcpb.MetaWatchRequest{Header: header(bob)})
		if err != nil {
			t.Fatal(err)
		}
		for _, rule := range []string{"deny user:6 read /dc/lock", "deny user:5 read /dc/lock/pay"} {
			time.Sleep(time.Minute)
			w.setRules(policy.MustNew(false, rule))
		}
		changed := time.Now()
		if _, err := stream.Recv(); !errors.Is(err, dc.Denied) || time.Since(changed) > 2*time.Second {
			t.Errorf("the stream ended after %v with %v, want denied", time.Since(changed), err)
		}
	})
}

func TestAnExpiredLoginIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Row{Class: User})
		time.Sleep(time.Hour)
		if err := w.call(t, alice); !errors.Is(err, dc.Denied) {
			t.Errorf("got %v, want denied", err)
		}
	})
}

func TestQuestionsAreFew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Row{Class: User})
		var callers sync.WaitGroup
		for range 100 {
			callers.Go(func() { _ = w.call(t, dc.Principal{Node: worker, Via: &dc.Delegation{Login: 99}}) })
		}
		callers.Wait()
		for range 100 {
			began := time.Now()
			if err := w.call(t, alice); err != nil || time.Since(began) > 0 {
				t.Fatalf("a steady caller waited %v: %v", time.Since(began), err)
			}
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(time.Hour)
		if w.questions > 6 {
			t.Errorf("%d questions, want at most 6", w.questions)
		}
	})
}

func TestWhoIsChecked(t *testing.T) {
	believed := dc.Principal{UID: 5, Node: member, Via: &dc.Delegation{Believed: true}}
	passedOn := dc.Principal{UID: 5, Node: member, Via: &dc.Delegation{Login: 1, Worker: true}}
	unchecked := dc.Principal{UID: 5, Node: member, Via: &dc.Delegation{Login: 1, Unchecked: true}}
	enforce := policy.New(true, nil, nil)
	for name, c := range map[string]struct {
		class Class
		peer  dc.NodeID
		rules *policy.Rules
		who   dc.Principal
		want  string
	}{
		"a member's user":                 {User, 0, nil, believed, "served"},
		"a member's user in mode enforce": {User, 0, enforce, believed, "refused"},
		"a member's daemon":               {Members, 0, enforce, dc.System(member), "served"},
		"root as another user":            {User, 0, nil, unchecked, "checked"},
		"passed on":                       {User, 0, nil, passedOn, "checked"},
		"passed on to a node's method":    {Node, 0, nil, passedOn, "refused"},
		"passed on to a closed method":    {Members, 0, nil, passedOn, "refused"},
		"a worker's user":                 {User, worker, nil, alice, "checked"},
		"a worker's user, closed":         {Members, worker, nil, alice, "refused"},
		"a worker's daemon":               {User, worker, nil, dc.System(worker), "refused"},
		"a busy worker's daemon":          {Busy, worker, nil, dc.System(worker), "checked"},
		"an idle worker's daemon":         {Busy, 3, nil, dc.System(3), "refused"},
	} {
		synctest.Test(t, func(t *testing.T) {
			got := "served"
			check := func(context.Context, *Call) error { got = "checked"; return nil }
			w := newWorld(t, Row{Class: c.class, Check: check})
			w.peer, w.rules = c.peer, c.rules
			if err := w.call(t, c.who); errors.Is(err, dc.Denied) {
				got = "refused"
			}
			if got != c.want {
				t.Errorf("%s is %s, want %s", name, got, c.want)
			}
		})
	}
}
