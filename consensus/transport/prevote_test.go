package transport

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"missingos/srv/dc"
)

// A voter of term 1 has a leader until some time, and then gives its answer.
type voter struct {
	grpc.ClientConnInterface
	until  time.Time
	grants bool
}

func (v voter) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	r := reply.(*VoteReply)
	if r.Term = 1; !time.Now().Before(v.until) {
		r.Term, r.Granted = 2, v.grants
	}
	return nil
}

func TestAVoterThatStillHasALeaderIsAskedAgain(t *testing.T) {
	const step = 100 * time.Millisecond
	for name, c := range map[string]struct {
		hasLeader, took        time.Duration
		grants, yields, gotten bool
	}{
		"it gives its leader up":     {hasLeader: 250 * time.Millisecond, grants: true, took: 3 * step, gotten: true},
		"its leader lives":           {hasLeader: time.Hour, grants: true, took: canvassTimes * step},
		"its log is longer":          {},
		"another stands, and is fit": {hasLeader: 250 * time.Millisecond, grants: true, yields: true, took: 2 * step},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				v := voter{until: begin.Add(c.hasLeader), grants: c.grants}
				l := New(Config{Node: 1, Canvass: canvassTimes * step, Dial: func(dc.NodeID) (grpc.ClientConnInterface, error) { return v, nil }}).Open(7, nil)
				defer l.Close()
				if c.yields {
					time.AfterFunc(step*3/2, func() { l.yielded.Add(1) })
				}
				var resp raft.RequestPreVoteResponse
				err := l.RequestPreVote("", "n2", &raft.RequestPreVoteRequest{Term: 2}, &resp)
				if took := time.Since(begin); err != nil || resp.Granted != c.gotten || took != c.took {
					t.Errorf("granted %v after %s, %v; want %v after %s", resp.Granted, took, err, c.gotten, c.took)
				}
			})
		})
	}
}
