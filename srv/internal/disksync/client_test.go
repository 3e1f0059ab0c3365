package disksync

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/internal/disksync/syncpb"
)

func TestACopyWaitsForDisksWithAndWithoutTheLeaderOfJobs(t *testing.T) {
	for _, c := range []struct {
		name, leader    string        // the one group that answers
		pending, silent time.Duration // how long one node syncs, and how long another does not answer
		wantWait        time.Duration
		want            error
	}{
		{"a slow disk", dc.KindJobs, time.Minute, 0, time.Minute, nil},
		{"an endless sync", dc.KindJobs, time.Hour, 0, maxWait, dc.Unavailable},
		{"a silent holder", dc.KindJobs, 0, time.Hour, dc.RestartHold, dc.Unavailable},
		{"no jobs, and a slow disk", catalogGroup, time.Minute, 0, time.Minute, nil},
		{"no jobs, and a restart", catalogGroup, 0, 20 * time.Second, 20 * time.Second, nil},
		{"no jobs, and a dead node", catalogGroup, 0, time.Hour, dc.RestartHold, nil},
		{"no jobs, a dead node and a slow disk", catalogGroup, time.Minute, time.Hour, time.Minute, nil},
		{"no leader", "", 0, 0, 2 * dc.OpTimeout, dc.Unavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := awaitSync(t.Context(), func(group string) (*syncpb.SyncReply, error) {
				if group != c.leader {
					time.Sleep(dc.OpTimeout)
					return nil, dc.Errorf(dc.Unavailable, "", "", "no leader")
				}
				reply := &syncpb.SyncReply{Pending: time.Since(began) < c.pending}
				if time.Since(began) < c.silent {
					reply.Silent = []string{"n3"}
				}
				return reply, nil
			})
			if waited := time.Since(began).Truncate(time.Second); !errors.Is(err, c.want) || waited != c.wantWait {
				t.Errorf("%s: %v after %v, want %v after %v", c.name, err, waited, c.want, c.wantWait)
			}
		})
	}
}
