package kv_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
)

// valuesBy returns the values of a scan.
func (s spread) valuesBy(scan client.KVScan) (values []string, err error) {
	err = s.Scan(s.ctx, s.table, scan, func(p client.KVPair) error {
		values = append(values, string(p.Value))
		return nil
	})
	return values, err
}

// delayFinishes keeps participants from finishing by a command of their own for a while.
func (s spread) delayFinishes(d time.Duration) {
	until := time.Now().Add(d)
	s.w.Intercept.Store(new(func(c *command.KVCommand) error {
		if c.GetFinish() != nil && time.Now().Before(until) {
			return dc.Errorf(dc.Unavailable, "", "", "delayed")
		}
		return nil
	}))
}

func TestReadsIncludeATransactionThatHasNotFinished(t *testing.T) {
	scan := func(s spread, _ dc.Revision) (int, error) {
		values, err := s.valuesBy(client.KVScan{})
		return len(values), err
	}
	for name, count := range map[string]func(s spread, before dc.Revision) (int, error){
		"scan": scan, "scan with history": scan,
		"stat": func(s spread, _ dc.Revision) (int, error) { return int(s.stat().Rows), nil },
		"listing": func(s spread, _ dc.Revision) (int, error) {
			rows, err := s.List(s.ctx, s.table, "", "", 0)
			return len(rows), err
		},
		"keys": func(s spread, _ dc.Revision) (n int, err error) {
			err = s.Gets(s.ctx, s.table, []string{"a", "m", "z"}, true, func(client.KVPair) error { n++; return nil })
			return n, err
		},
		"watch with history": func(s spread, before dc.Revision) (int, error) {
			changes, err := s.Changes(s.ctx, s.table, &client.KVWatch{From: before + 1})
			return len(changes), err
		},
	} {
		inWorld(t, 3, func(s spread) {
			if s.separateRows(); strings.HasSuffix(name, "history") {
				s.must(s.SetTableHistory(s.ctx, s.table, time.Hour))
			}
			before := s.stat().Revision
			s.delayFinishes(500 * time.Millisecond)
			s.must(s.increment("a", "m", "z"))
			if n, err := count(s, before); n != 3 || err != nil {
				s.Errorf("%s has %d of 3 rows, %v", name, n, err)
			}
		})
	}
}

// Time is virtual here, so the bounds do not depend on the machine.
func TestScansAndTransactionsDoNotStarveEachOther(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.separateRows()
		s.must(s.increment("a", "m", "z"))
		end := time.Now().Add(700 * time.Millisecond)
		var all sync.WaitGroup
		repeat := func(what string, do func() error) {
			all.Go(func() {
				for began := time.Now(); began.Before(end); began = time.Now() {
					if err := do(); err != nil || time.Since(began) > dc.MaxKVHold/4 {
						s.Errorf("%s took %v: %v", what, time.Since(began), err)
						return
					}
				}
			})
		}
		for i := range 3 {
			repeat("a transaction on shared rows", func() error { return s.increment("a", "m", "z") })
			repeat("a transaction", func() error { return s.increment(fmt.Sprint("b", i), fmt.Sprint("n", i)) })
			repeat("a scan", func() error {
				values, err := s.valuesBy(client.KVScan{})
				if n := len(values); err == nil && (values[0] != values[n/2] || values[0] != values[n-1]) {
					return fmt.Errorf("it shows half of a transaction: %v", values)
				}
				return err
			})
		}
		slowly := func(client.KVPair) error { time.Sleep(time.Second); return nil }
		time.Sleep(100 * time.Millisecond)
		err := s.Scan(s.ctx, s.table, client.KVScan{}, slowly)
		all.Wait()
		s.must(err)
	})
}

func TestListingsShowOneNameWhileRowsAreRenamedBetweenGroups(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.separateRows()
		const rows = 8
		var all sync.WaitGroup
		var stop atomic.Bool
		for i := range rows {
			name := func(n int) string { return fmt.Sprintf("%c%d", "amz"[n*(1+i%2)%3], i) }
			s.must(s.put(name(0), "x"))
			all.Go(func() {
				for n := 0; !stop.Load(); n++ {
					if err := s.Rename(s.ctx, s.table, name(n), name(n+1), true); err != nil {
						s.Error(err)
						return
					}
				}
			})
		}
		for range 5 {
			began := time.Now()
			names, err := s.List(s.ctx, s.table, "", "", 0)
			if len(names) != rows || time.Since(began) > dc.MaxKVHold/4 {
				s.Errorf("a listing has %d of %d names after %v: %v", len(names), rows, time.Since(began), err)
			}
		}
		stop.Store(true)
		all.Wait()
	})
}

func TestAScanThatWaitsForALostCoordinatorDelaysNobody(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.separateRows()
		other := s
		other.table = s.w.Table()
		s.delayFinishes(time.Second)
		one := new(int64(1))
		with := func(key, otherKey string) error {
			x := client.KVTxn{Then: []client.KVAction{
				{Key: key, Add: one}, {Table: &other.table, Key: otherKey, Add: one},
			}}
			_, err := s.Txn(s.ctx, s.table, x)
			return err
		}
		s.must(with("z", "locked"))
		s.w.Groups[2].Resign()
		var failed atomic.Pointer[error]
		go func() {
			_, err := other.valuesBy(client.KVScan{})
			failed.Store(&err)
		}()
		for time.Sleep(2 * time.Second); failed.Load() == nil; time.Sleep(300 * time.Millisecond) {
			began := time.Now()
			s.must(with("m", "free"))
			values, err := other.valuesBy(client.KVScan{Prefix: "free"})
			if len(values) != 1 || time.Since(began) > 100*time.Millisecond {
				s.Errorf("other rows took %v: %v, %v", time.Since(began), values, err)
			}
		}
		if err := *failed.Load(); err == nil || !strings.Contains(err.Error(), (home+2).String()) {
			s.Errorf("the scan ends with %v, want an error that names the coordinator", err)
		}
		s.w.Groups[2].Lead()
		if values, err := other.valuesBy(client.KVScan{}); len(values) != 2 {
			s.Errorf("afterwards it has %v, %v", values, err)
		}
	})
}

func TestAListingInPagesAsksGroupsWithSeveralRanges(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.separateRows()
		s.must(s.Move(s.ctx, s.table, "z", home), s.increment("a", "b", "m", "n", "z", "zz"))
		for limit := 1; limit <= 6; limit++ {
			rows, err := s.List(s.ctx, s.table, "", "", limit)
			want := []string{"a", "b", "m", "n", "z", "zz"}[limit-1]
			if len(rows) != limit || rows[limit-1].Key != want {
				s.Errorf("the first %d names are %v, %v", limit, rows, err)
			}
		}
	})
}

// The hold of the scan must not wait for the rename, which waits for transactions that wait for the hold.
func TestARenameThatWaitsForItsRowDoesNotStallAScan(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.separateRows()
		s.must(s.put("a/old", "x"))
		s.w.Intercept.Store(new(func(c *command.KVCommand) error {
			if c.GetDecide() != nil {
				time.Sleep(10 * time.Millisecond)
			}
			return nil
		}))
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() { s.must(s.increment("a/n", "z")) })
		}
		time.Sleep(10 * time.Millisecond)
		all.Go(func() { s.must(s.Rename(s.ctx, s.table, "a/old", "m", true)) })
		began := time.Now()
		if _, err := s.valuesBy(client.KVScan{}); err != nil || time.Since(began) >= dc.MaxKVHold/2 {
			s.Errorf("the scan took %v: %v", time.Since(began), err)
		}
		all.Wait()
	})
}
