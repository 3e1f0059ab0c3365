package cluster

import (
	"errors"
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
