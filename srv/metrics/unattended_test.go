package metrics

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
	"missingos/srv/dc/work"
	"missingos/srv/tree"
)

func tracked(cfg *Config) { cfg.Env.Log = unattended.Track(cfg.Env.Log) }

// alertsFor returns the alerts as a user sees them, without their actions.
func alertsFor(t *testing.T, s *Service, uid uint32) string {
	t.Helper()
	alerts, _, err := s.Alerts(dc.WithPrincipal(t.Context(), dc.Principal{Node: 1, UID: uid}))
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	for _, a := range alerts {
		lines = append(lines, a.Name+" "+a.Subject+": "+a.Problem)
	}
	return strings.Join(lines, "\n")
}

func TestOnlyOwnersAndAdministratorsSeeWhyWorkFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{}, tracked)
		n.replicas = []tree.ReplicaStatus{{Group: 5, Name: "kv/0"}}
		run(t, s)
		owned := &unattended.Owned{Err: dc.Errorf(dc.NoSpace, "", "secret", "limit"), UID: 1000, Path: "data/secret"}
		for attempt := range 2 {
			unattended.Snapshots.ReportOn(t.Context(), s.env.Log, unattended.Subject{Name: "inode:7"}, "a", owned)
			for _, g := range []dc.GroupID{5, 6} { // 6 has left the node
				unattended.Tables.ReportOn(t.Context(), s.env.Log, unattended.Subject{Group: g}, "b", errors.New("row"))
			}
			if got := alertsFor(t, s, 0); (got == "") != (attempt == 0) {
				t.Errorf("after attempt %d: got %q", attempt, got)
			}
			pass(time.Minute)
		}
		const (
			snapshots = "snapshots-failing inode:7: n1 cannot a, since 2000-01-01T00:00:00Z: "
			tables    = "\ntable-maintenance-failing kv/0: n1 cannot b, since 2000-01-01T00:00:00Z: "
			hidden    = " (administrators see the details)"
		)
		for _, c := range []struct { // all within the time for which an answer is shared
			uid  uint32
			want string
		}{
			{0, snapshots + "secret: limit" + tables + "row"},
			{1000, snapshots + "secret: limit" + tables + "error" + hidden},
			{1001, snapshots + "no space" + hidden + tables + "error" + hidden},
			{0, snapshots + "secret: limit" + tables + "row"},
		} {
			if got := alertsFor(t, s, c.uid); got != c.want {
				t.Errorf("user %d: got\n%s\nwant\n%s", c.uid, got, c.want)
			}
		}
	})
}

func TestScrapesThatKeepFailingRaiseAnAlertUntilTheTaskEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, n := newService(t, Settings{}, tracked)
		n.run(Task{
			Job: "web", Fence: 1, Port: 80, Owner: 1000, Usage: func() *work.Usage { return new(work.Usage) },
			Dial: func(context.Context, int) (net.Conn, error) { return nil, errors.New("refused") },
		})
		run(t, s)
		pass(4 * time.Minute)
		if got := alertsFor(t, s, 1000); got != "" {
			t.Errorf("while the task may be starting: got %q", got)
		}
		pass(2 * time.Minute)
		if got := alertsFor(t, s, 1000); !strings.HasPrefix(got, "scrape-failing web: ") ||
			!strings.HasSuffix(got, "refused") {
			t.Errorf("got %q", got)
		}
		n.run()
		pass(time.Minute)
		if got := alertsFor(t, s, 1000); got != "" {
			t.Errorf("after the task: got %q", got)
		}
	})
}
