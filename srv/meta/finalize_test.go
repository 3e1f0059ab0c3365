package meta

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

const (
	stepCheck   = dcpb.DaemonFinalizeRequest_STEP_CHECK
	stepPrepare = dcpb.DaemonFinalizeRequest_STEP_PREPARE
	stepCommit  = dcpb.DaemonFinalizeRequest_STEP_COMMIT
)

type finalizeStep = dcpb.DaemonFinalizeRequest_Step

func TestFinalizeNeedsEveryMemberOnTheNewRelease(t *testing.T) {
	var steps []finalizeStep
	var secondFails map[finalizeStep]error
	o, m := start(t,
		Config{Finalize: func(_ context.Context, s finalizeStep, _ []*dcpb.MetaMapNode) map[dc.NodeID]error {
			steps = append(steps, s)
			return map[dc.NodeID]error{2: secondFails[s]}
		}})
	addSecond(t, o, m)
	register := func(node dc.NodeID, version string) {
		t.Helper()
		if err := o.client(node).Register(t.Context(), "a:1", version, nil); err != nil {
			t.Fatal(err)
		}
	}
	refused := func(text string, want ...finalizeStep) {
		t.Helper()
		steps = nil
		if _, err := m.Finalize(t.Context()); !errors.Is(err, dc.Busy) || !strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want a refusal with %q", err, text)
		}
		if finalized, err := m.Finalized(t.Context()); finalized || err != nil || !slices.Equal(steps, want) {
			t.Fatalf("%s: finalized %v (%v) after the steps %v, want %v", text, finalized, err, steps, want)
		}
	}
	upgraded := dc.UnfinalizedVersion("0.16.0")
	register(1, upgraded)
	register(2, upgraded)
	register(2, dc.UnfinalizedVersion("0.15.0")) // although all ran the new release
	refused("second runs 0.15.0")
	register(2, upgraded)
	secondFails = map[finalizeStep]error{stepCheck: dc.Unavailable}
	refused("second does not answer", stepCheck)
	secondFails = map[finalizeStep]error{stepPrepare: dc.Unsupported}
	refused("second has gone back", stepCheck, stepPrepare)

	secondFails = map[finalizeStep]error{stepCommit: dc.Unavailable}
	for i, want := range [][]finalizeStep{{stepCheck, stepPrepare, stepCommit}, {stepCommit}} {
		steps = nil
		reply, err := m.Finalize(t.Context())
		if err != nil || reply.Already != (i > 0) || !slices.Equal(reply.NotTold, []string{"second"}) ||
			!slices.Equal(steps, want) {
			t.Fatalf("call %d: got %v, %v after the steps %v", i, reply, err, steps)
		}
	}
	if err := o.client(2).Register(t.Context(), "a:1", "0.15.0", nil); !errors.Is(err, dc.Unsupported) {
		t.Errorf("0.15 registers with a finalized cluster: %v", err)
	}
	register(1, "0.16.1")
	register(2, upgraded) // it has not heard yet
	if st, err := m.ClusterStatus(t.Context()); err != nil || st.Nodes[1].Version != "0.16.0" {
		t.Errorf("the status is %v, %v; want the version that runs", st, err)
	}
}

func TestAPreparedNodeIsToldOnlyTheEndOfAnAttempt(t *testing.T) {
	told := make(chan bool, 1)
	var o *one
	o, m := start(t,
		Config{Finalize: func(_ context.Context, s finalizeStep, _ []*dcpb.MetaMapNode) map[dc.NodeID]error {
			if s == stepPrepare {
				go func() {
					finalized, _ := o.client(1).Finalized(t.Context())
					told <- finalized
				}()
				select {
				case early := <-told:
					told <- early
				case <-time.After(50 * time.Millisecond): // it rightly waits
				}
			}
			return nil
		}})
	if _, err := m.Finalize(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !<-told {
		t.Error("a prepared node was told that the cluster is not finalized")
	}
}

func addSecond(t *testing.T, o *one, m *client.Meta) {
	t.Helper()
	if _, err := m.MintToken(t.Context(), pki.Hash([]byte("s")), time.Minute); err != nil {
		t.Fatal(err)
	}
	if _, err := o.join(t, "s", "second"); err != nil {
		t.Fatal(err)
	}
}
