package metrics

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/tree"
)

func TestACheckThatCannotRunIsAnAlert(t *testing.T) {
	for subject, hinder := range map[string]func(*testing.T, *fakeNode){
		"n1": func(t *testing.T, n *fakeNode) {
			n.run(Task{Job: "a", Usage: func() *work.Usage { <-t.Context().Done(); return &work.Usage{} }})
		},
		"data/0": func(_ *testing.T, n *fakeNode) { // the node has no data service
			n.replicas = []tree.ReplicaStatus{{Group: 4, Name: "data/0", Kind: dc.KindData, Leading: true}}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, n := newService(t, Settings{})
			for range 2 {
				if alerts, _, err := s.Alerts(user); err != nil || len(alerts) > 0 {
					t.Fatalf("at first: %v, %v", alerts, err)
				}
				pass(time.Second)
				hinder(t, n)
			}
			pass(2 * time.Minute)
			alerts, _, err := s.Alerts(user)
			if len(alerts) != 1 || alerts[0].Name != "not-checked" || alerts[0].Subject != subject {
				t.Errorf("got %v (%v), want not-checked %s", alerts, err, subject)
			}
		})
	}
}
