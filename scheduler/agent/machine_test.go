package agent

import (
	"runtime"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// The labels of a node's start reach the scheduler also before its record has them. An empty one removes what the
// record has.
func TestTheOfferHasTheLabelsOfTheStart(t *testing.T) {
	m := NewMachine("one", "127.0.0.1:1", t.TempDir(), map[string]string{"zone": "new", "gpu": ""})
	got := m.Offer(map[string]string{"zone": "old", "gpu": "yes", "rack": "r1"}, false).Labels
	want := map[string]string{"zone": "new", "rack": "r1", "node": "one", "arch": runtime.GOARCH, "os": runtime.GOOS}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Error(diff)
	}
}

func TestTheOfferKeepsToTheLimitsOfCgroupsUnlessALabelSaysOtherwise(t *testing.T) {
	m := NewMachine("one", "127.0.0.1:1", t.TempDir(), nil)
	m.Limits = func() driver.Limits { return driver.Limits{MemoryBytes: 100 * dc.MiB, Millicores: 500} }
	if got := m.Offer(nil, false).Capacity; got[work.Memory] != 90 || got[work.CPU] != 500 {
		t.Errorf("got %v", got)
	}
	if got := m.Offer(map[string]string{"cpu": "4"}, false).Capacity; got[work.CPU] != 4000 {
		t.Errorf("with a label: got %v", got)
	}
}

func TestALabelCanOnlyLowerTheGPUsOfASpec(t *testing.T) {
	m := NewMachine("one", "127.0.0.1:1", t.TempDir(), nil)
	for _, c := range []struct {
		found int
		label string
		want  int64
	}{{4, "", 4}, {4, "2", 2}, {4, "8", 4}, {0, "8", 8}, {0, "", 0}} {
		m.GPUs = func() (int, bool) { return c.found, c.found > 0 }
		if got := work.AmountOf(m.Offer(map[string]string{"gpu": c.label}, false).Capacity)[work.GPU]; got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
