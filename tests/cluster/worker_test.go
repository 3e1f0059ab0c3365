package cluster

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// workerAccess is what a worker may do with a method. It is written by hand, and not taken from the guard.
type workerAccess int

const (
	closed     workerAccess = iota + 1 // refused, whoever is logged in
	socketOnly                         // not served on the port
	asStranger                         // as anybody may
	asNode                             // as its daemon, about itself
	whileBusy                          // as its daemon while it has a login or a job, or as a user
	asUser                             // only for a login or a job
)

// A workerSuite has the rows of some services, and their cases with real requests. run must call every method that is
// asNode, whileBusy or asUser.
type workerSuite struct {
	rows map[string]workerAccess
	run  func(t *testing.T, w *workerWorld)
}

// workerSuites is filled by the files worker_*_test.go.
var workerSuites = map[string]workerSuite{}

type rpcOutcome int

const (
	refused  rpcOutcome = iota + 1
	admitted            // any answer but a refusal
	succeeds            // no error; the repetition as a small call is admitted
)

type rpcCase struct {
	name   string
	as     dc.Principal
	method string
	req    proto.Message
	want   rpcOutcome
}

// allMethods lists the methods of all services that are linked into a node, by full name.
func allMethods() map[string]protoreflect.MethodDescriptor {
	all := map[string]protoreflect.MethodDescriptor{}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		for i := 0; strings.HasPrefix(string(f.Package()), "dc.") && i < f.Services().Len(); i++ {
			service := f.Services().Get(i)
			for j := range service.Methods().Len() {
				m := service.Methods().Get(j)
				all["/"+string(service.FullName())+"/"+string(m.Name())] = m
			}
		}
		return true
	})
	return all
}

// everyMethod gives all methods of services the same row.
func everyMethod(rows map[string]workerAccess, access workerAccess, service string, methods ...string) {
	for _, m := range methods {
		rows["/"+service+"/"+m] = access
	}
}

func TestEveryRPCHasAWorkerRow(t *testing.T) {
	methods, suiteOf := allMethods(), map[string]string{}
	for name, suite := range workerSuites {
		for method := range suite.rows {
			if methods[method] == nil {
				t.Errorf("the suite %s has a row for %s, which does not exist", name, method)
			}
			if other := suiteOf[method]; other != "" {
				t.Errorf("%s has rows in the suites %s and %s", method, name, other)
			}
			suiteOf[method] = name
		}
	}
	for _, method := range slices.Sorted(maps.Keys(methods)) {
		if suiteOf[method] == "" {
			t.Errorf("%s has no row in workerSuites: decide what a worker may do with it", method)
		}
	}
}

// TestEveryRPCAsAWorker calls a member with the keys of two workers.
func TestEveryRPCAsAWorker(t *testing.T) {
	t.Parallel()
	w := newWorkerWorld(t)
	for _, name := range slices.Sorted(maps.Keys(workerSuites)) {
		t.Run(name, func(t *testing.T) {
			suite := workerSuites[name]
			for _, method := range slices.Sorted(maps.Keys(suite.rows)) {
				w.checkAccess(t, method, suite.rows[method])
			}
			clear(w.called)
			if suite.run != nil {
				suite.run(t, w)
			}
			for method, access := range suite.rows {
				if access >= asNode && !w.called[method] {
					t.Errorf("%s is open to workers, but no case calls it", method)
				}
			}
		})
	}
}

// checkAccess sends an empty request under each identity that the guard must refuse before any handler sees it.
func (w *workerWorld) checkAccess(t *testing.T, method string, access workerAccess) {
	t.Helper()
	elsewhere := func(p dc.Principal) dc.Principal { p.Node = w.idle.Node; return p }
	withUID := func(p dc.Principal, uid uint32) dc.Principal { p.UID = uid; return p }
	root := dc.Principal{Node: w.daemon.Node, Via: &dc.Delegation{Believed: true, Admin: true, Worker: true}}
	callers := map[string]dc.Principal{
		"an idle worker's daemon":  w.idle,
		"root without a login":     root,
		"a user without a login":   w.bob,
		"a login of another node":  elsewhere(w.alice),
		"a job of another node":    elsewhere(w.job),
		"a login with a false uid": withUID(w.alice, w.bob.UID),
		"a job that claims root":   withUID(w.job, 0),
	}
	switch access {
	case asStranger, asNode:
		return
	case asUser:
		callers["the daemon"] = w.daemon
	case closed:
		callers = map[string]dc.Principal{
			"the daemon": w.daemon, "a user": w.alice, "an administrator": w.admin, "a job": w.job,
		}
	case socketOnly:
		callers = map[string]dc.Principal{"an administrator": w.admin}
	}
	for name, as := range callers {
		for i, err := range w.both(t, rpcCase{as: as, method: method, want: refused}, dc.MetaGroup) {
			e, _ := errors.AsType[*dc.Error](err)
			switch {
			case i > 0 && errors.Is(err, dc.Unsupported): // it is served only over gRPC
			case access == socketOnly && !errors.Is(err, dc.Unsupported):
				t.Errorf("%s as %s: %v, want that it is not served", method, name, err)
			case access != socketOnly && (!isRefusal(err) || e.Op != "admit"):
				t.Errorf("%s as %s: %v, want a refusal by the guard", method, name, err)
			}
		}
	}
}

func isRefusal(err error) bool { return errors.Is(err, dc.Denied) || errors.Is(err, dc.NotOwner) }

// check sends each case to a group, over gRPC and as a small call.
func (w *workerWorld) check(t *testing.T, group dc.GroupID, cases []rpcCase) {
	t.Helper()
	for _, c := range cases {
		for i, err := range w.both(t, c, group) {
			if isRefusal(err) != (c.want == refused) || c.want == succeeds && i == 0 && err != nil {
				wants := map[rpcOutcome]string{refused: "is refused", admitted: "is admitted", succeeds: "succeeds"}
				t.Errorf("%s, %s, %s: got %v, want that it %s",
					c.method, c.name, []string{"gRPC", "small call"}[i], err, wants[c.want])
			}
		}
	}
}

// call makes one call over gRPC, and returns the reply, or the first message of a stream.
func (w *workerWorld) call(
	t *testing.T, as dc.Principal, group dc.GroupID, method string, req proto.Message,
) (proto.Message, error) {
	t.Helper()
	return send(t, w.conns[as.Node].grpc, method, w.request(t, as, group, method, req), patience)
}

// silentStream is how long a stream that is to be admitted is waited for.
const silentStream = 300 * time.Millisecond

// both returns the errors of a case over gRPC and, unless it is a stream, as a small call with the same request id.
func (w *workerWorld) both(t *testing.T, c rpcCase, group dc.GroupID) []error {
	t.Helper()
	conns, req, wait := w.conns[c.as.Node], w.request(t, c.as, group, c.method, c.req), patience
	m := w.methods[c.method]
	if !m.IsStreamingClient() && !m.IsStreamingServer() {
		return []error{
			errOf(send(t, conns.grpc, c.method, req, wait)),
			errOf(send(t, conns.small, c.method, req, wait)),
		}
	}
	if c.want != refused {
		wait = silentStream
	}
	return []error{errOf(send(t, conns.grpc, c.method, req, wait))}
}

// request returns a copy of req, or an empty request if that is nil, with a new header.
func (w *workerWorld) request(
	t *testing.T, as dc.Principal, group dc.GroupID, method string, req proto.Message,
) proto.Message {
	t.Helper()
	w.called[method] = true
	if req == nil {
		req = newMessage(t, w.methods[method].Input())
	}
	m := proto.Clone(req).ProtoReflect()
	if field := m.Descriptor().Fields().ByName("header"); field != nil {
		given, _ := m.Get(field).Message().Interface().(*dcpb.Header)
		w.seq++
		h := &dcpb.Header{
			Group: uint64(group), Principal: rpc.PrincipalHeader(as), Fence: given.GetFence(),
			Client: 1, Seq: w.seq, Done: w.seq - 1, IssuedMs: w.c.Client(1).Clock(),
		}
		m.Set(field, protoreflect.ValueOfMessage(h.ProtoReflect()))
	}
	return m.Interface()
}

func newMessage(t *testing.T, d protoreflect.MessageDescriptor) proto.Message {
	t.Helper()
	kind, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		t.Fatal(err)
	}
	return kind.New().Interface()
}

// send makes one call. A stream that ends without a message, or says nothing for the time wait, gives no error.
func send(
	t *testing.T, cc grpc.ClientConnInterface, method string, req proto.Message, wait time.Duration,
) (proto.Message, error) {
	t.Helper()
	name := protoreflect.FullName(strings.ReplaceAll(method[1:], "/", "."))
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(name)
	m := found.(protoreflect.MethodDescriptor)
	reply := newMessage(t, m.Output())
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	defer cancel()
	if !m.IsStreamingClient() && !m.IsStreamingServer() {
		return reply, rpc.FromStatus(cc.Invoke(ctx, method, req, reply))
	}
	s, err := cc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return nil, rpc.FromStatus(err)
	}
	_ = s.SendMsg(req) // RecvMsg gives the reason for a failure
	_ = s.CloseSend()
	silence := time.AfterFunc(wait, cancel)
	if err := s.RecvMsg(reply); silence.Stop() && err != io.EOF {
		return reply, rpc.FromStatus(err)
	}
	return reply, nil
}
