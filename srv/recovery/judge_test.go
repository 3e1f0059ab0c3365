package recovery

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
)

// replica has applied a log that ends at index and term.
func replica(node, index, term uint64, voters ...uint64) *recoverypb.Replica {
	last := &recoverypb.Position{Index: index, Term: term}
	r := &recoverypb.Replica{Id: &recoverypb.Voter{Node: node}, Term: term, Last: last, Applied: last}
	for _, n := range voters {
		r.Voters = append(r.Voters, &recoverypb.Voter{Node: n})
	}
	return r
}

func with(r *recoverypb.Replica, change func(*recoverypb.Replica)) *recoverypb.Replica {
	change(r)
	return r
}

// appliedUpTo leaves the rest of a replica's log unapplied.
func appliedUpTo(index, term uint64) func(*recoverypb.Replica) {
	return func(r *recoverypb.Replica) {
		r.Applied, r.Tail = &recoverypb.Position{Index: index, Term: term}, []*recoverypb.Position{r.Last}
	}
}

func TestJudge(t *testing.T) {
	type replicas = []*recoverypb.Replica
	damaged := func(r *recoverypb.Replica) { r.Damage, r.Applied = "damaged", nil }
	for _, test := range []struct {
		name      string
		replicas  replicas
		bootstrap uint64
		outcome   Outcome
		from      uint64
	}{
		{"one of three", replicas{replica(1, 9, 2, 1, 2, 3)}, 0, MayLoseWrites, 1},
		{"two of three", replicas{replica(1, 5, 2, 1, 2, 3), replica(2, 9, 2, 1, 2, 3)}, 0, Safe, 2},
		{"one of two", replicas{replica(1, 9, 2, 1, 2)}, 0, MayLoseWrites, 1},
		{"the only voter", replicas{replica(1, 9, 2, 1)}, 0, Safe, 1},
		{
			"two of five",
			replicas{replica(1, 5, 2, 1, 2, 3, 4, 5), replica(2, 9, 2, 1, 2, 3, 4, 5)},
			0, MayLoseWrites,
			2,
		},
		{"a non-voter", replicas{replica(1, 5, 2, 1, 3, 4), replica(2, 9, 2, 1, 3, 4)}, 0, MayLoseWrites, 2},
		{
			"a majority only of an old configuration",
			replicas{replica(1, 5, 2, 1, 2, 3), replica(2, 9, 2, 2, 3, 4)},
			0, MayLoseWrites, 2,
		},
		{
			"a voter's node has a new replica",
			replicas{
				with(replica(1, 5, 2, 1, 2, 3), func(r *recoverypb.Replica) { r.Id.Incarnation = 7 }),
				replica(2, 9, 2, 1, 2, 3),
			},
			0, MayLoseWrites, 2,
		},
		{
			"the later term beats the longer log",
			replicas{
				with(replica(1, 20, 2, 1, 3, 4), appliedUpTo(4, 1)),
				with(replica(2, 9, 3, 2, 3, 4), appliedUpTo(4, 1)),
			},
			0, MayLoseWrites, 2,
		},
		{
			"a later term that contradicts what another has applied",
			replicas{replica(1, 6, 2, 1, 3, 4), with(replica(2, 9, 3, 2, 3, 4), appliedUpTo(4, 1))},
			0, MayLoseWrites, 1,
		},
		{
			"the most advanced is damaged",
			replicas{replica(1, 5, 2, 1, 3, 4), with(replica(2, 9, 2, 2, 3, 4), damaged)},
			0, MayLoseWrites, 1,
		},
		{"only a damaged one", replicas{with(replica(1, 9, 2, 1, 2, 3), damaged)}, 0, Lost, 0},
		{"only an empty one", replicas{replica(1, 0, 0)}, 0, Lost, 0},
		{"none", nil, 0, Lost, 0},
		{"a survivor has yet to found it", nil, 2, Safe, 0},
		{"a lost node was to found it", nil, 3, Lost, 0},
	} {
		g := &group{MetaMapGroup: &dcpb.MetaMapGroup{Bootstrap: test.bootstrap}, replicas: test.replicas}
		g.judge(func(n dc.NodeID) bool { return n <= 2 })
		if from := g.best.GetId().GetNode(); g.outcome != test.outcome || from != test.from {
			t.Errorf("%s: %s from node %d, want %s from %d", test.name, g.outcome, from, test.outcome, test.from)
		}
		for _, r := range test.replicas {
			if to := g.beyond(0); to.Index <= r.Last.Index || to.Term <= r.Term {
				t.Errorf("%s: the group goes on at %v, which is not beyond %v", test.name, to, r)
			}
		}
	}
}

func TestTheReportIsBoundedAndQuotesOddNames(t *testing.T) {
	r := &Report{Files: []File{{Path: "/dc/data/a\nNo file loses blocks."}}}
	for i := range 1000 {
		r.Files = append(r.Files, File{Path: fmt.Sprint("/dc/data/", i)})
	}
	var out strings.Builder
	if err := r.Print(&out); err != nil {
		t.Fatal(err)
	}
	if text := out.String(); strings.Count(text, "\n") > 30 || !strings.Contains(text, "and 981 more") ||
		strings.Contains(text, "\nNo file") {
		t.Errorf("the report is\n%s", text)
	}
}
