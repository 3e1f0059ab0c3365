package kv_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
	machine "missingos/storage/machine/kv"
)

// separateRows puts the rows a, m and z into one group each. That of z coordinates.
func (s spread) separateRows() {
	s.must(s.Split(s.ctx, s.table, "m"), s.Split(s.ctx, s.table, "z"))
	s.must(s.Move(s.ctx, s.table, "m", home+1), s.Move(s.ctx, s.table, "z", home+2))
	s.stat()
	time.Sleep(time.Minute)
}

func (s spread) increment(keys ...string) error {
	var x client.KVTxn
	for _, key := range keys {
		x.Then = append(x.Then, client.KVAction{Key: key, Add: new(int64(1))})
	}
	_, err := s.Txn(s.ctx, s.table, x)
	return err
}

// settledAt checks the three rows, and that no lock, intent or outcome stays.
func (s spread) settledAt(want string) {
	s.Helper()
	for _, key := range []string{"a", "m", "z"} {
		if got := s.get(key, 0); got != want {
			s.Errorf("%s is %s, want %s", key, got, want)
		}
	}
	time.Sleep(time.Minute)
	for _, key := range s.w.Records("ijk") {
		if key != "k" {
			s.Errorf("the record %q is left", key)
		}
	}
}

// The steps are the moments before and after two prepares, the decision, two finishes and the outcome's deletion.
func TestATransactionSurvivesACrashAtEachStep(t *testing.T) {
	crashes := [][]int{{0, 1, 2}, {0}, {1}, {2}}
	for step := range int32(12) {
		for _, victims := range crashes {
			for _, retries := range []bool{true, false} {
				t.Run(fmt.Sprint(step, victims, retries), func(t *testing.T) {
					inWorld(t, 3, func(s spread) { s.crashAt(step, victims, retries) })
				})
			}
		}
	}
}

func (s spread) crashAt(step int32, victims []int, retries bool) {
	s.separateRows()
	caller, steps := s, atomic.Int32{}
	var kill context.CancelFunc
	caller.ctx, kill = context.WithCancel(s.ctx)
	defer kill()
	s.w.Intercept.Store(new(func(*command.KVCommand) error {
		if steps.Add(1)-1 != step {
			return nil
		}
		for _, i := range victims {
			go func() {
				s.w.Groups[i].Resign()
				time.Sleep(300 * time.Millisecond)
				s.w.Groups[i].Lead()
			}()
		}
		if time.Sleep(time.Millisecond); !retries {
			kill()
		}
		return dc.Errorf(dc.Unavailable, "", "", "crashed")
	}))
	want := "1"
	if err := caller.increment("a", "m", "z"); retries {
		s.must(err)
	} else if step < 5 {
		want = dc.NotFound.String()
	}
	if s.settledAt(want); steps.Load() <= step {
		s.Errorf("there were only %d steps", steps.Load())
	}
}

func TestContendingTransactionsCommitOnceEach(t *testing.T) {
	for _, trouble := range []int32{0, 20} {
		inWorld(t, 3, func(s spread) {
			s.separateRows()
			s.w.Trouble.Store(trouble)
			const rounds = 20
			var all sync.WaitGroup
			for _, keys := range []string{"am", "mz", "za", "zma", "a", "m", "z"} {
				all.Go(func() {
					for range rounds {
						if err := s.increment(strings.Split(keys, "")...); err != nil {
							s.Error(err)
						}
					}
				})
			}
			all.Wait()
			s.w.Trouble.Store(0)
			s.settledAt(strconv.Itoa(4 * rounds))
		})
	}
}

func TestASeriesOfTransactionsTakesTwoCommandsEachAndStarvesNobody(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.w.Latency = 0
		s.separateRows()
		var steps atomic.Int32
		s.w.Intercept.Store(new(func(*command.KVCommand) error {
			steps.Add(1)
			time.Sleep(500 * time.Microsecond)
			return nil
		}))
		for range 20 {
			s.must(s.increment("a", "z"))
		}
		if commands := steps.Load() / 2; commands != 40 {
			s.Errorf("20 transactions took %d commands", commands)
		}
		var series sync.WaitGroup
		var ended atomic.Bool
		defer series.Wait()
		defer ended.Store(true)
		series.Go(func() {
			for !ended.Load() {
				if err := s.increment("a", "z"); err != nil {
					s.Error(err)
				}
			}
		})
		s.must(s.SetTableTTL(s.ctx, s.table, 100*time.Millisecond), s.put("a", "1000000"))
		time.Sleep(150 * time.Millisecond)
		if got := s.get("a", 0); len(got) > 3 {
			s.Errorf("the row has not expired: %s", got)
		}
		s.must(s.Move(s.ctx, s.table, "a", home+1))
	})
}

func TestAGroupWithoutALeaderBlocksOnlyWhatItMust(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.separateRows()
		names := func(err error, g dc.GroupID) {
			s.Helper()
			if !errors.Is(err, dc.Unavailable) || !strings.Contains(err.Error(), "group "+g.String()) {
				s.Errorf("got %v, want an error that names group %s", err, g)
			}
		}
		s.w.Groups[1].Resign()
		err := s.increment("a", "m", "z")
		if names(err, home+1); strings.Contains(fmt.Sprint(err), "unknown") {
			s.Errorf("an aborted transaction: %v", err)
		}
		s.must(s.increment("a", "z"))
		s.w.Groups[1].Lead()
		s.w.Intercept.Store(new(func(c *command.KVCommand) error {
			if c.GetDecide() != nil {
				s.w.Groups[2].Resign()
			}
			return nil
		}))
		names(s.increment("a", "z"), home+2)
		names(s.put("a", "2"), home+2)
		s.must(s.put("b", "1"), s.put("m", "1"))
		s.w.Groups[2].Lead()
		s.settledAt("1")
	})
}

func TestATransactionRevokesLeasesAndChecksFencesInEachGroup(t *testing.T) {
	withHolder(t, 3, func(s leased) {
		s.must(s.increment("a", "z"))
		s.separateRows()
		s.hold("a")
		s.hold("z")
		s.must(s.increment("a", "z"))
		for _, key := range []string{"a", "z"} {
			if got, _ := s.read(key); got != "2" {
				s.Errorf("the holder reads %s=%s", key, got)
			}
		}
		s.ctx = dc.WithFence(s.ctx, dc.Fence{Lock: "l", Token: 2})
		s.must(s.put("m", "2"))
		s.ctx = dc.WithFence(s.ctx, dc.Fence{Lock: "l", Token: 1})
		if err := s.increment("a", "m", "z"); !errors.Is(err, dc.Stale) {
			s.Errorf("under a token that a participant knows to be old: %v", err)
		}
		s.settledAt("2")
	})
}

func TestOnlyTheChosenBranchCountsTowardsTheSizeOfADecision(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.separateRows()
		large := strings.Repeat("x", dc.MaxValueBytes)
		s.must(s.put("a", large), s.put("z", large))
		gets := []client.KVAction{{Key: "a", Get: true}, {Key: "z", Get: true}}
		for _, holds := range []bool{true, false} {
			x := client.KVTxn{If: []client.KVCondition{{Key: "m", Present: !holds}}, Then: gets, Else: gets}
			res, err := s.Txn(s.ctx, s.table, x)
			if s.must(err); res.Succeeded != holds || string(res.Reads[0].Value) != large {
				s.Errorf("succeeded is %v, want %v; got %d bytes", res.Succeeded, holds, len(res.Reads[0].Value))
			}
		}
	})
}

func TestTheCommitProtocolGoesOnWhileANodeIsOutOfRequestIDs(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.w.Latency = 0
		part := &command.KVPart{Group: uint64(home), Txn: &command.KVTxn{
			Table: s.table.ID, Conditions: []*command.KVCondition{{Key: []byte("a")}},
		}}
		carry := func(op command.Message) {
			_, err := s.Carry(s.ctx, home, machine.Command(machine.Version, op))
			s.must(err)
		}
		lock := func(id string) {
			carry(&command.KVPrepare{Id: []byte(id), Coordinator: uint64(home), Parts: []*command.KVPart{part}})
		}
		lock("1")
		began, waiting := time.Now(), make(chan error)
		go func() { waiting <- s.increment("a") }()
		synctest.Wait()
		for range dc.MaxInFlightPerClient - 1 {
			s.must(s.increment("b"))
		}
		part.Txn.Conditions[0].Key = []byte("c")
		lock("2")
		carry(&command.KVFinish{Outcomes: []*command.KVOutcome{{Id: []byte("1")}}})
		if s.must(<-waiting); time.Since(began) > 0 { // virtual time
			s.Error("the row was freed only by a timer")
		}
	})
}
