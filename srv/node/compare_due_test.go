package node

import (
	"io"
	"testing"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
)

func TestWhenAComparisonIsRepeated(t *testing.T) {
	without := func(n dc.NodeID) []consensus.ComparedReplica {
		return []consensus.ComparedReplica{{Node: 1}, {Node: n, Err: io.EOF}}
	}
	for name, tt := range map[string]struct {
		last     consensus.Compared
		rest     time.Duration
		evenIdle bool
	}{
		"passed":           {consensus.Compared{Took: time.Second}, time.Hour, false},
		"long":             {consensus.Compared{Took: 5 * time.Hour}, 5 * time.Hour, false},
		"differed":         {consensus.Compared{Differ: []dc.NodeID{2}}, compareAgain, true},
		"unfinished":       {consensus.Compared{Replicas: without(2)}, 5 * time.Minute, true},
		"long, unfinished": {consensus.Compared{Replicas: without(2), Took: time.Hour}, time.Hour, true},
		"third time":       {consensus.Compared{Replicas: without(2), Retries: 2}, 20 * time.Minute, true},
		"never finished":   {consensus.Compared{Replicas: without(2), Retries: 99}, time.Hour, true},
		"node still down":  {consensus.Compared{Replicas: without(3)}, time.Hour, false},
	} {
		rest, evenIdle := restAfter(&tt.last, time.Hour, func(n dc.NodeID) bool { return n != 3 })
		if rest != tt.rest || evenIdle != tt.evenIdle {
			t.Errorf("%s: got %v, %v; want %v, %v", name, rest, evenIdle, tt.rest, tt.evenIdle)
		}
	}
}
