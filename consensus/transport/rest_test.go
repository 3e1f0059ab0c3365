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

// willing is a follower that takes everything at once.
type willing struct{ grpc.ClientConnInterface }

func (willing) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	reply.(*AppendReply).Success = true
	return nil
}

type leaderOf struct {
	Replica
	voters []dc.NodeID
}

func (l leaderOf) Voters() []dc.NodeID                 { return l.voters }
func (leaderOf) Durable(context.Context, uint64) error { return nil }

func TestOnlyFollowersThatNoCommitWaitsForRest(t *testing.T) {
	type ack struct {
		node        dc.NodeID
		term, index uint64
		bytes       int
		rests       bool
	}
	three, five := []dc.NodeID{1, 2, 3}, []dc.NodeID{1, 2, 3, 4, 5}
	for name, c := range map[string]struct {
		voters []dc.NodeID
		acks   []ack
	}{
		"the second of two":       {three, []ack{{2, 1, 5, 1, false}, {3, 1, 5, 1, true}, {2, 1, 6, 1, false}}},
		"they change places":      {three, []ack{{2, 1, 5, 1, false}, {3, 1, 6, 1, false}, {2, 1, 6, 1, true}}},
		"the third of four":       {five, []ack{{2, 1, 5, 1, false}, {3, 1, 5, 1, false}, {4, 1, 5, 1, true}}},
		"one that does not vote":  {three, []ack{{9, 1, 5, 1, false}, {2, 1, 5, 1, false}, {9, 1, 5, 1, true}}},
		"a former term's copy":    {three, []ack{{2, 1, 9, 1, false}, {3, 2, 5, 1, false}}},
		"one that is catching up": {three, []ack{{2, 1, 9, 1, false}, {3, 1, 5, restBytes, false}}},
		"the only follower":       {three[:2], []ack{{2, 1, 5, 1, false}, {2, 1, 5, 1, false}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr := New(Config{Node: 1, Rest: time.Second, Dial: func(dc.NodeID) (grpc.ClientConnInterface, error) { return willing{}, nil }})
				l := tr.Open(7, leaderOf{voters: c.voters})
				defer l.Close()
				for i, a := range c.acks {
					begin := time.Now()
					r := &raft.AppendEntriesRequest{Term: a.term, PrevLogEntry: a.index - 1, Entries: []*raft.Log{{Index: a.index, Data: make([]byte, a.bytes)}}}
					err := l.AppendEntries("", raft.ServerAddress(a.node.String()), r, &raft.AppendEntriesResponse{})
					if rested := time.Since(begin) > 0; err != nil || rested != a.rests {
						t.Errorf("acknowledgement %d: rested %v, %v; want %v", i, rested, err, a.rests)
					}
				}
			})
		})
	}
}
