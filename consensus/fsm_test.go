package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// An apply that waits for its turn is no sign of a disk that hangs, and counts from when it has its turn.
func TestQueuedAppliesDoNotStall(t *testing.T) {
	j := &journal{}
	f := &fsm{g: &Group{cfg: GroupConfig{Machine: j}}}
	if d := f.stalled(); d != 0 {
		t.Errorf("idle: %v", d)
	}
	f.began.Store(time.Now().Add(-time.Hour).UnixNano())
	if d := f.stalled(); d < time.Hour {
		t.Errorf("under way: %v", d)
	}
	j.queued.Store(true)
	if d := f.stalled(); d != 0 {
		t.Errorf("queued: %v", d)
	}
	j.queued.Store(false)
	if d := f.stalled(); d > time.Minute {
		t.Errorf("after the queue: %v", d)
	}
}

// slowJournal takes a tenth of a second for each entry, and notes the most that the watchdog would see.
type slowJournal struct {
	journal
	f     *fsm
	worst time.Duration
}

func (j *slowJournal) Apply(entries []Entry) [][]Result {
	time.Sleep(time.Duration(len(entries)) * time.Second / 10)
	j.worst = max(j.worst, j.f.stalled())
	return j.journal.Apply(entries)
}

func TestAReplicaThatCatchesUpSlowlyIsNoDiskThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := &slowJournal{}
		j.f = &fsm{g: &Group{cfg: GroupConfig{Machine: j}}, moved: make(chan struct{})}
		var logs []*raft.Log
		for i := range uint64(512) {
			logs = append(logs, &raft.Log{Index: i + 1, Term: 1, Data: encodeEntry(1, [][]byte{{'x'}})})
		}
		out := j.f.ApplyBatch(logs)
		if last := out[511].([]Result); string(last[0].Body) != "512" || j.worst > (Timing{}).withDefaults().StallFatal {
			t.Errorf("the last result is %s, after a stall of %v", last[0].Body, j.worst)
		}
	})
}
