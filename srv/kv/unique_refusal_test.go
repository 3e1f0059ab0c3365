package kv_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// disturb runs the transactions do and undo around the first few prepares in the lowest group. A prepare goes on if
// they are held back.
func (s spread) disturb(do, undo string) (wait func()) {
	const times, pause = 3, 100 * time.Millisecond
	var wg sync.WaitGroup
	var busy atomic.Bool
	var count atomic.Int32
	s.w.AroundCall.Store(new(func(request any, call func() error) error {
		r, _ := request.(*dcpb.KVCarryRequest)
		chosen := r.GetCommand().GetPrepare() != nil && r.Header.Group == uint64(home)
		if !chosen || busy.Swap(true) || count.Add(1) > times {
			return call()
		}
		called := make(chan struct{})
		wg.Go(func() {
			defer busy.Store(false)
			if s.setN(do) == nil {
				<-called
				_ = s.setN(undo) // the transaction under test may have taken a value
			}
		})
		time.Sleep(pause)
		defer time.Sleep(pause)
		defer close(called)
		return call()
	}))
	return wg.Wait
}

// The value 2 is taken only while the condition does not hold, so the index has no reason to refuse.
func TestAUniqueRefusalAndItsConditionsAreOfOneMoment(t *testing.T) {
	is3 := func(key string) client.KVCondition { return client.KVCondition{Key: key, Value: []byte(withN("3"))} }
	absent := func(key string) client.KVCondition { return client.KVCondition{Key: key, Absent: true} }
	for name, c := range map[string]struct {
		start     string
		condition client.KVCondition
		then      string
		do, undo  string
	}{
		"swap, condition at a later participant": {"i=3 a=4 q=2", is3("i"), "a=2 q=4", "i=2 q=3", "i=3 q=2"},
		"swap, condition at the coordinator":     {"q=3 a=4 i=2", is3("q"), "a=2 i=4", "q=2 i=3", "q=3 i=2"},
		"holder in the writer's group":           {"z=9", absent("q"), "a=2", "b=2 q=5", "b= q="},
	} {
		t.Run(name, func(t *testing.T) {
			inThreeRanges(t, 3, func(s spread) {
				s.must(s.CreateIndex(s.ctx, s.table, uniqueN), s.setN(c.start))
				defer s.disturb(c.do, c.undo)()
				s.must(s.setNIf(c.condition, c.then))
			})
		})
	}
}

// The row i has the value only while b exists.
func TestAUniqueRefusalOfOneCommandIsOfOneMoment(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "h"), s.Move(s.ctx, s.table, "h", home+1))
		s.must(s.CreateIndex(s.ctx, s.table, uniqueN))
		resume, written := make(chan struct{}), make(chan error)
		s.w.Intercept.Store(new(func(c *command.KVCommand) error {
			if c.GetPut() != nil {
				<-resume
			}
			return nil
		}))
		go func() { written <- s.put("i", withN("2")) }()
		time.Sleep(time.Second)
		s.w.AroundCall.Store(new(func(request any, call func() error) error {
			if _, probes := request.(*dcpb.KVProbeRequest); !probes {
				return call()
			}
			s.w.AroundCall.Store(nil)
			err := s.setN("b=null")
			close(resume)
			return errors.Join(err, <-written, call(), s.setN("i="), s.setN("b="))
		}))
		s.must(s.setNIf(client.KVCondition{Key: "b", Absent: true}, "a=2"))
	})
}

func (s spread) setNIf(condition client.KVCondition, words string) error {
	_, err := s.Txn(s.ctx, s.table, client.KVTxn{If: []client.KVCondition{condition}, Then: setN(words)})
	return err
}

func TestABusyConditionDoesNotStarveAUniqueRefusal(t *testing.T) {
	withUniqueN(t, func(s spread) {
		s.must(s.setN("j=1 b=null z=null"))
		work, stop := context.WithCancel(s.ctx)
		var wg sync.WaitGroup
		for _, words := range slices.Repeat([]string{"b=null", "z=null", "b=null z=null"}, 2) {
			wg.Go(func() {
				for work.Err() == nil && s.setN(words) == nil {
				}
			})
		}
		for _, key := range []string{"b", "z"} {
			present := client.KVCondition{Key: key, Present: true}
			s.wantDuplicate(s.setNIf(present, "a=1"), s.setNIf(present, "i=1"), s.setNIf(present, "q=1"))
		}
		stop()
		wg.Wait()
	})
}

func TestAUniqueValueThatOnlyTheOtherBranchFreesIsRefused(t *testing.T) {
	withUniqueN(t, func(s spread) {
		s.must(s.setN("a=1"))
		holds := []client.KVCondition{{Key: "z", Absent: true}}
		_, err := s.Txn(s.ctx, s.table, client.KVTxn{If: holds, Then: setN("q=1"), Else: setN("a=")})
		s.wantDuplicate(err)
	})
}
