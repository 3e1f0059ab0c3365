package synth

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestAStreamIsListedOnlyIfItSaysThatItEnds(t *testing.T) {
	children := []Named{
		{Name: "events", Node: Stream("events", StreamSpec{})},
		{Name: "report", Node: Stream("report", StreamSpec{Ends: true})},
		{Name: "scan", Node: Clone("scan", CloneSpec{})},
		{Name: "slow", Node: Clone("slow", CloneSpec{Empty: true, Ends: true})},
		{Name: "watch", Node: Clone("watch", CloneSpec{Empty: true})},
	}
	dir := Static("dir", children...)
	list, err := dir.List(t.Context(), "", len(children))
	var names []string
	for _, e := range list {
		names = append(names, e.Name)
	}
	if diff := cmp.Diff(names, []string{"report", "scan", "slow"}); diff != "" || err != nil {
		t.Errorf("listing: %v (-got +want):\n%s", err, diff)
	}
	for _, c := range children {
		if _, err := dir.Lookup(t.Context(), c.Name); err != nil {
			t.Error(err)
		}
	}
}
