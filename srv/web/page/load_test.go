package page

import (
	"context"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/metrics"
)

// loadedNode is a cluster whose second node, n2, runs the job web and has run the job old.
type loadedNode struct{ fakeJobs }

func (n loadedNode) Loads(_ context.Context, skip int) ([]*work.Load, error) {
	loads := []*work.Load{{Node: &work.Node{Name: "n1", Live: true}}, {
		Node:     &work.Node{Name: "n2", Live: true, Capacity: []int64{4000, 8}},
		Reserved: []int64{1500, 2, 0, 0, 3}, Lent: []int64{250, 1, 0, 0, 1},
	}}
	return loads[min(skip, 2):min(skip+1, 2)], n.quorum()
}

func (loadedNode) Query(_ context.Context, q metrics.Query) (r metrics.Result, _ error) {
	values := map[string]float64{"": 900, "web": 700, "old": 0}
	if strings.HasPrefix(q.Expr, "rate(") {
		values = map[string]float64{"": 0.5}
	}
	for job, value := range values {
		r.Series = append(r.Series,
			metrics.Series{Labels: map[string]string{"job": job}, Points: []metrics.Point{{Value: value}}})
	}
	return r, nil
}

func TestANodeShowsWhatIsReservedAndWhatIsUsedEachWithoutTheOther(t *testing.T) {
	const (
		reserved = `"reservations":{"state":"up","tasks":4,"capacity":{"cpu":4,"memory":8388608},` +
			`"reserved":{"cpu":1.5,"memory":2097152},"lent":{"cpu":0.25,"memory":1048576}}`
		used = `"used":{"cpu":0.5,"memory":900},"jobs":[{"cpu":null,"memory":700,"job":"web"}]`
	)
	for _, c := range []struct {
		denied, note             string
		noQuorum, reserved, used bool
	}{
		{denied: "kv", reserved: true, used: true},
		{denied: "kv", noQuorum: true, used: true, note: "needs a quorum"},
		{denied: "jobs/.dc/nodes", used: true, note: "/dc/jobs/.dc/nodes"},
		{denied: "metrics/query", reserved: true, note: "/dc/metrics/query"},
	} {
		f := &fake{rules: policy.New(false, []policy.Rule{
			{Line: 1, Deny: true, UIDs: []uint32{bob}, Verbs: []dc.Verb{dc.VerbRead}, Path: c.denied},
		}, nil)}
		f.noQuorum.Store(c.noQuorum)
		sources, node := f.sources(), loadedNode{fakeJobs{f}}
		sources.Jobs, sources.Metrics = node, node
		body := bodyFor(t, Data(sources), bob, "load?name=n2")
		if strings.Contains(body, reserved) != c.reserved || strings.Contains(body, used) != c.used ||
			!strings.Contains(body, c.note) {
			t.Errorf("%+v: %s", c, body)
		}
	}
}
