package frontend_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/frontend"
	"missingos/srv/tree"
)

// endpoints waits until exactly these nodes have one, and checks that they accept connections.
func (w *world) endpoints(f *frontend.Frontend, nodes ...dc.NodeID) (list []frontend.Endpoint) {
	w.t.Helper()
	w.eventually("the endpoints", func() (err error) {
		list, err = f.Endpoints(w.t.Context())
		if !slices.EqualFunc(list, nodes, func(e frontend.Endpoint, n dc.NodeID) bool { return e.Node == n }) {
			return fmt.Errorf("got %v, %v; want the nodes %v", list, err, nodes)
		}
		for _, e := range list {
			conn, err := net.Dial("tcp", net.JoinHostPort(e.Host, strconv.Itoa(e.Port)))
			if err != nil {
				return err
			}
			_ = conn.Close()
		}
		return nil
	})
	return list
}

func TestAllFullMembersListen(t *testing.T) {
	w := newWorld(t, 2)
	f := w.frontend(1)
	w.endpoints(f)
	w.WriteAuth(ctlPath, "start port=0")
	w.endpoints(f, 1, 2)

	w.list(w.Add(), false)
	w.list(w.AddWorker(), true)
	w.endpoints(f, 1, 2, 3)
	answers, missing := tree.Gather[dcpb.ListenerState](t.Context(), w.env(1).Fanout, tree.Call{
		Method: dcpb.Listeners_State_FullMethodName, Request: &dcpb.ListenerRequest{Protocol: "kafka"},
		Nodes: w.Members()[3:], Timeout: dc.OpTimeout,
	})
	if len(answers) != 1 || answers[0].Reply.Port != 0 {
		t.Errorf("got %v, %v; want that the worker does not listen", answers, missing)
	}

	w.members[2].Down = true
	w.endpoints(f, 1, 2)
	w.members[2].Down = false
	w.WriteAuth(ctlPath, "stop")
	w.endpoints(f)
}

func TestServeRunsWhileTheSettingsStay(t *testing.T) {
	w := newWorld(t, 1)
	f := w.frontend(1)
	ctx, cancel := context.WithCancel(t.Context())
	events := make(chan string, 10)
	go func() {
		defer close(events)
		f.Run(ctx, func(ctx context.Context, l net.Listener) {
			events <- "began"
			<-ctx.Done()
			_, err := l.Accept()
			events <- fmt.Sprint("ended ", err != nil)
		})
	}()
	expect := func(want ...string) {
		t.Helper()
		for _, event := range want {
			if got := <-events; got != event {
				t.Fatalf("got %q, want %q", got, event)
			}
		}
	}
	w.WriteAuth(ctlPath, "start port=0")
	expect("began")
	w.WriteAuth(ctlPath, "start port=0")
	w.eventually("the same settings are applied again", func() error {
		state, err := frontend.NewService(nil, f).State(ctx, &dcpb.ListenerRequest{Protocol: "kafka"})
		if state.GetRevision() != w.Node(1).Auth().Protocol("kafka") {
			return fmt.Errorf("got %v, %v", state, err)
		}
		return nil
	})
	if len(events) > 0 {
		t.Fatalf("the same settings have caused %q", <-events)
	}
	w.WriteAuth(ctlPath, "start port=0 tls=off")
	expect("ended true", "began")
	w.WriteAuth(ctlPath, "stop")
	expect("ended true")
	w.WriteAuth(ctlPath, "start port=0")
	expect("began")
	cancel()
	expect("ended true", "")
}
