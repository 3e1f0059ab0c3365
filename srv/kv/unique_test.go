package kv_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

var uniqueN = client.KVIndex{Name: "n", Field: ".n", Unique: true}

func withN(n string) string { return `{"n":` + n + `}` }

// setN returns the actions for words like "a=1". "a=" deletes.
func setN(words string) (all []client.KVAction) {
	for word := range strings.FieldsSeq(words) {
		key, n, _ := strings.Cut(word, "=")
		all = append(all, client.KVAction{Key: key, Put: []byte(withN(n))})
		if n == "" {
			all[len(all)-1] = client.KVAction{Key: key, Delete: true}
		}
	}
	return all
}

func (s spread) setN(words string) error {
	_, err := s.Txn(s.ctx, s.table, client.KVTxn{Then: setN(words)})
	return err
}

func (s spread) wantDuplicate(errs ...error) {
	s.Helper()
	for i, err := range errs {
		if !errors.Is(err, dc.Exists) || !strings.Contains(err.Error(), "index n ") {
			s.Errorf("call %d: got %v, want a refusal by index n", i+1, err)
		}
	}
}

// inThreeRanges runs test on a table that is split at h and p, with its ranges in so many groups.
func inThreeRanges(t *testing.T, groups int, test func(spread)) {
	t.Run(fmt.Sprint(groups, " groups"), func(t *testing.T) {
		inWorld(t, groups, func(s spread) {
			if s.must(s.Split(s.ctx, s.table, "h"), s.Split(s.ctx, s.table, "p")); groups > 1 {
				s.must(s.Move(s.ctx, s.table, "h", home+1), s.Move(s.ctx, s.table, "p", home+2))
			}
			test(s)
		})
	})
}

func withUniqueN(t *testing.T, test func(spread)) {
	for _, groups := range []int{1, 3} {
		inThreeRanges(t, groups, func(s spread) {
			s.must(s.CreateIndex(s.ctx, s.table, uniqueN))
			test(s)
			if time.Sleep(time.Minute); len(s.w.Records("u")) > 0 {
				s.Errorf("claims are left: %q", s.w.Records("u"))
			}
		})
	}
}

func TestUniqueHoldsOnEveryWritePath(t *testing.T) {
	withUniqueN(t, func(s spread) {
		s.must(s.put("secret", withN("1")))
		for old, p := range map[string]client.KVPut{
			"":          {Data: []byte(withN("1.0"))},
			"{}":        {Data: []byte(withN("[7,1]"))},
			`{"n":`:     {How: client.KVAppend, Data: []byte("1}")},
			`{"n":2}`:   {How: client.KVPatch, Offset: 5, Data: []byte("1")},
			`{"n":1} x`: {How: client.KVResize, Offset: 7},
		} {
			s.must(s.put("a/column", old))
			_, err := s.Put(s.ctx, s.table, "a/column", p)
			if s.wantDuplicate(err); s.get("a/column", 0) != old || strings.Contains(fmt.Sprint(err), "secret") {
				s.Errorf("%+v has changed the row, or names the other one: %v", p, err)
			}
		}
		five := []byte(withN("5"))
		left, err := s.Load(s.ctx, s.table, []client.KVPair{{Key: "b", Value: five}, {Key: "z", Value: five}})
		if s.wantDuplicate(err); len(left) == 0 {
			s.Error("both rows are loaded")
		}
		var batch []client.KVTxn
		for _, words := range []string{"c=1", "c=6", "d=6", "c=", "d=6"} {
			batch = append(batch, client.KVTxn{Then: setN(words)})
		}
		out := s.Txns(s.ctx, s.table, batch)
		s.wantDuplicate(out[0].Err, out[2].Err)
		s.must(out[1].Err, out[3].Err, out[4].Err, s.setN(`e=null y=null f="1" g=[8,8]`))
	})
}

func TestUniqueValuesPassBetweenRows(t *testing.T) {
	withUniqueN(t, func(s spread) {
		s.must(s.setN("a=1 i=2 q=3"), s.setN("a=2 i=3 q=1"), s.setN("a=1 q="), s.setN("a= q=1"))
		s.wantDuplicate(s.setN("a=4 j=4"), s.setN("a=1 q=1"), s.setN("i=3 z=3"), s.setN("a=3 z=9"))
		s.must(s.Rename(s.ctx, s.table, "q", "b/x", false), s.Rename(s.ctx, s.table, "b", "z", false))
		s.must(s.Rename(s.ctx, s.table, "z/x", "i", false), s.setN("a=3"), s.SetTTL(s.ctx, s.table, "i", time.Minute))
		s.wantDuplicate(s.setN("q=1"))
		time.Sleep(2 * time.Minute)
		s.must(s.setN("q=1"), s.DropIndex(s.ctx, s.table, "n"), s.setN("a=1"))
	})
}

func TestUniqueJudgesOnlyTheBranchThatRuns(t *testing.T) {
	withUniqueN(t, func(s spread) {
		run := func(holds bool, then, otherwise string) error {
			condition := []client.KVCondition{{Key: "z", Absent: holds, Present: !holds}}
			_, err := s.Txn(s.ctx, s.table, client.KVTxn{If: condition, Then: setN(then), Else: setN(otherwise)})
			return err
		}
		s.must(run(true, "i=1", "a=1"), run(false, "a=1", "a=2"), run(false, "b=3", "q=3"))
		s.wantDuplicate(run(true, "b=1", "i="), run(false, "i=", "b=1"))
	})
}

func TestOneOfManyWritersGetsAUniqueValue(t *testing.T) {
	withUniqueN(t, func(s spread) {
		for n := range 10 {
			var wg sync.WaitGroup
			errs := make([]error, 12)
			for i := range errs {
				key := fmt.Sprintf("%c%d.%d", "aiq"[i%3], n, i)
				wg.Go(func() {
					if i < n {
						errs[i] = s.setN(fmt.Sprintf("%s=%d z%d=null", key, n, i))
					} else {
						errs[i] = s.put(key, withN(fmt.Sprint(n)))
					}
				})
			}
			wg.Wait()
			won := 0
			for _, err := range errs {
				if err == nil {
					won++
				} else {
					s.wantDuplicate(err)
				}
			}
			if won != 1 {
				s.Fatalf("%d writers got the value %d", won, n)
			}
		}
	})
}

func TestTheUniqueValueOfABusyRowIsRefused(t *testing.T) {
	withUniqueN(t, func(s spread) {
		s.must(s.setN("a=1"))
		work, stop := context.WithCancel(s.ctx)
		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() {
				for work.Err() == nil && s.setN("a=1 z=2") == nil {
				}
			})
		}
		time.Sleep(50 * time.Millisecond)
		s.wantDuplicate(s.setN("b=1"), s.setN("i=1"))
		stop()
		wg.Wait()
	})
}

func TestAHalfWrittenRowKeepsItsUniqueValue(t *testing.T) {
	withUniqueN(t, func(s spread) {
		s.must(s.setN("a=1"), s.put("a", `{"n"`))
		var wg sync.WaitGroup
		wg.Go(func() { s.wantDuplicate(s.setN("z=1")) })
		for _, rest := range []string{":", "1", "}"} {
			time.Sleep(time.Second)
			_, err := s.Put(s.ctx, s.table, "a", client.KVPut{How: client.KVAppend, Data: []byte(rest)})
			s.must(err)
		}
		wg.Wait()
		s.must(s.put("a", "{ the writer dies"), s.setN("z=1"))
	})
}

func TestAnAbandonedWriteCannotDuplicateAUniqueValue(t *testing.T) {
	inThreeRanges(t, 3, func(s spread) {
		s.must(s.CreateIndex(s.ctx, s.table, uniqueN))
		time.Sleep(time.Minute)
		s.w.Abandon.Store(true)
		if err := s.setN("a=1"); !errors.Is(err, dc.Interrupted) {
			s.Fatalf("the proposal was not abandoned: %v", err)
		}
		s.wantDuplicate(s.setN("z=1"))
		s.must(s.setN("a="), s.setN("z=1"))
	})
}

func TestOnlyNewUniqueValuesNeedAllGroups(t *testing.T) {
	inThreeRanges(t, 3, func(s spread) {
		s.must(s.CreateIndex(s.ctx, s.table, uniqueN), s.setN("a=1 b=2"))
		s.w.Groups[1].Resign()
		s.must(s.put("a", `{"n":1,"more":true}`), s.put("c", "text"), s.setN("b="))
		if err := s.setN("b=3"); !errors.Is(err, dc.Unavailable) || !strings.Contains(err.Error(), "unique index") {
			s.Errorf("a new value while a group is down: %v", err)
		}
		s.w.Groups[1].Lead()
		s.must(s.setN("z=3"))
	})
}

func TestAUniqueIndexOverDuplicatesFails(t *testing.T) {
	for _, groups := range []int{1, 3} {
		inThreeRanges(t, groups, func(s spread) {
			s.fill(600)
			s.must(s.setN("a=1 b=null y=null z=1"))
			err := s.CreateIndex(s.ctx, s.table, uniqueN)
			s.wantDuplicate(err)
			if st := s.stat().Indexes[0]; st.Failure == "" || !strings.Contains(fmt.Sprint(err), `"a" and "z"`) {
				s.Errorf("got %+v and %v", st, err)
			}
			time.Sleep(time.Second)
			s.must(s.setN("i=1"), s.setN("i= z=2"), s.CreateIndex(s.ctx, s.table, uniqueN))
			if all := s.stat().Indexes; len(all) != 1 || all[0].Building || all[0].Failure != "" {
				s.Errorf("after the second try: %+v", all)
			}
			s.wantDuplicate(s.setN("i=1"))
		})
	}
}

func TestAUniqueIndexWaitsForOlderTransactions(t *testing.T) {
	inThreeRanges(t, 3, func(s spread) {
		s.must(s.setN("a=1"))
		id := []byte("0123456789abcdef")
		put := &command.KVAction{Key: []byte("i"), Act: &command.KVAction_Put{Put: []byte(withN("1"))}}
		txn := &command.KVTxn{Table: s.table.ID, Then: []*command.KVAction{put}}
		part := &command.KVPart{Group: uint64(home + 1), Txn: txn}
		prepare := &command.KVPrepare{Id: id, Coordinator: uint64(home + 2), Parts: []*command.KVPart{part}}
		res, err := s.Carry(s.ctx, home+1, kv.Command(kv.Version, prepare))
		brief, cancel := context.WithTimeout(s.ctx, 100*time.Millisecond)
		defer cancel()
		s.must(err, s.CreateIndex(brief, s.table, uniqueN))
		time.Sleep(300 * time.Millisecond) // less than the participant waits for an outcome
		commit := []*command.KVOutcome{{Id: id, Revision: res.Revision + 1, Succeeded: true}}
		_, err = s.Carry(s.ctx, home+1, kv.Command(kv.Version, &command.KVFinish{Outcomes: commit}))
		time.Sleep(time.Minute)
		if s.must(err); s.stat().Indexes[0].Failure == "" {
			s.Errorf("got %+v with the rows %s and %s", s.stat().Indexes, s.get("a", 0), s.get("i", 0))
		}
	})
}
