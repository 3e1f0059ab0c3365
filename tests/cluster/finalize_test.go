package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func TestFinalizeOpensTheGateOnAllNodesForGood(t *testing.T) {
	t.Parallel()
	c := Start(t, 3, Unfinalized())
	gate := func(i int) error { return client.NewLock(c.Client(i)).CheckRowLocks() }
	// finalize repeats what an election or a slow node has made fail.
	finalize := func(done func(error) bool) {
		t.Helper()
		for deadline := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
			if _, err := c.Meta(1).Finalize(t.Context()); done(err) {
				return
			} else if err == nil || time.Now().After(deadline) {
				t.Fatalf("finalize: %v", err)
			}
		}
	}
	c.Stop(3)
	finalize(func(err error) bool {
		return errors.Is(err, dc.Busy) && strings.Contains(err.Error(), "node3 does not")
	})
	c.Restart(3)
	for i := 1; i <= 3; i++ {
		if err := gate(i); !errors.Is(err, dc.Unsupported) || !strings.Contains(err.Error(), "dcctl upgrade finalize") {
			t.Fatalf("before finalizing, the gate of node %d says %v", i, err)
		}
	}
	finalize(func(err error) bool { return err == nil })
	c.Add()
	for i := 1; i <= 4; i++ {
		if err := gate(i); err != nil {
			t.Errorf("node %d: %v", i, err)
		}
	}
	for i := 1; i <= 4; i++ {
		c.Kill(i)
	}
	c.Restart(2)
	if err := gate(2); err != nil {
		t.Errorf("without a quorum: %v", err)
	}
}

func TestAClusterOf012KeepsItsFeaturesAndIsFinalizedWithItsWorkers(t *testing.T) {
	t.Parallel()
	c := Start(t, 1, Format012())
	worker := c.AddWorker() // a feature of 0.12
	check := func(want string) {
		t.Helper()
		for _, i := range []int{1, worker} {
			if err := client.NewLock(c.Client(i)).CheckRowLocks(); err != nil {
				t.Errorf("the gate of 0.12 on node %d: %v", i, err)
			}
			if got, err := os.ReadFile(filepath.Join(c.nodes[i-1].dir, "format")); string(got) != want {
				t.Errorf("the format of node %d is %q (%v), want %q", i, got, err, want)
			}
		}
	}
	check("0.12.0\n")
	for deadline := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		reply, err := c.Meta(1).Finalize(t.Context())
		if err == nil && len(reply.NotTold) == 0 {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("finalize: %v, %v", reply, err)
		}
	}
	check("0.16.0\n")
}
