package metrics

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
	"missingos/srv/tree"
)

func TestStalledTransfersAndUnfinishedComparisonsAreAlerts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{})
		expect := func(want ...string) {
			t.Helper()
			if diff := cmp.Diff(alertNames(t, s), want); diff != "" {
				t.Error(diff)
			}
		}
		expect()
		n.replicas = []tree.ReplicaStatus{
			{Name: "a", TransferStalled: time.Minute},
			{Name: "b", TransferStalled: transferStallTime},
			{Name: "c", Leading: true, VoterNodes: []dc.NodeID{1, 2}, Uncompared: []dc.NodeID{2, 3}},
		}
		expect("transfer-stalled b@n1")
		pass(settleTime)
		expect("comparison-unfinished c@n2", "transfer-stalled b@n1")
		n.replicas = []tree.ReplicaStatus{{Name: "d", Leading: true, Undecided: true}}
		expect("replica-damaged d")
	})
}
