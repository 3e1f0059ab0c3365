package service

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/logs"
	"missingos/srv/logs/store"
)

func TestTheLastLinesOfATaskAreFoundAmongThoseOfOthers(t *testing.T) {
	run(t, nil, func(r *rig) {
		for _, source := range []string{"job:a/1", "job:a", "job:a/1", "job:a/0", "job:a/10", "user:ada,job:a"} {
			b := store.Batch{Origin: store.Origin{UID: 7, Job: "a", Source: source}}
			b.Add(logs.Info, []byte("a line"))
			r.offer(&b)
		}
		for task, want := range map[uint32][]string{0: {"job:a", "job:a/0"}, 1: {"job:a", "job:a/1"}} {
			result, err := r.Search(r.as(7), logs.Query{Filter: logs.Filter{Job: "a", Task: &task}, Last: 2})
			var got []string
			for _, record := range result.Records {
				got = append(got, record.Source)
			}
			if diff := cmp.Diff(got, want); err != nil || diff != "" {
				r.t.Errorf("task %d: %v\n%s", task, err, diff)
			}
		}
	})
}
