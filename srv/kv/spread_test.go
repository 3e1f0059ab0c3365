package kv_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/kv/kvtest"
)

// spread is a table in a world of several groups, under virtual time.
type spread struct {
	*testing.T
	*client.KV
	w     *kvtest.World
	ctx   context.Context
	table client.Descriptor
}

const home = kvtest.First

func inWorld(t *testing.T, groups int, test func(s spread)) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // Go's race runtime can crash when the timers of a bubble run on several
	synctest.Test(t, func(t *testing.T) {
		w := kvtest.New(groups)
		defer w.Close()
		w.Latency = time.Millisecond
		test(spread{t, w.Client(), w, t.Context(), w.Table()})
	})
}

func (s spread) must(errs ...error) {
	s.Helper()
	if err := errors.Join(errs...); err != nil {
		s.Fatal(err)
	}
}

func (s spread) put(key, value string) error {
	_, err := s.Put(s.ctx, s.table, key, client.KVPut{Data: []byte(value), Mode: 0o644})
	return err
}

// get gives a value, or the kind of the error.
func (s spread) get(key string, at dc.Revision) string {
	_, value, err := s.GetAt(s.ctx, s.table, key, at, true)
	if err != nil {
		return dc.KindOf(err).String()
	}
	return string(value)
}

func (s spread) stat() client.KVStat {
	s.Helper()
	st, err := s.TableStat(s.ctx, s.table)
	s.must(err)
	return st
}

// fill puts rows of a KiB.
func (s spread) fill(rows int) {
	s.Helper()
	for from := 0; from < rows; from += 50 {
		var batch []client.KVPair
		for i := range 50 {
			batch = append(batch, client.KVPair{Key: rowName(from + i), Value: make([]byte, dc.KiB)})
		}
		_, err := s.Load(s.ctx, s.table, batch)
		s.must(err)
	}
}

func rowName(n int) string { return fmt.Sprintf("k%06d", n) }

// by adds up something of the ranges, by group.
func (s spread) by(of func(client.KVRange) float64) map[dc.GroupID]float64 {
	sums := map[dc.GroupID]float64{}
	for _, g := range s.stat().Ranges {
		sums[g.Group] += of(g)
	}
	return sums
}

// press gets keys, about 500 a second, for a while.
func (s spread) press(long time.Duration, key func() string) {
	for began := time.Now(); time.Since(began) < long; time.Sleep(time.Millisecond) {
		s.get(key(), 0)
	}
}

func TestRangesSplitAsATableGrowsAndMergeWhenItHasShrunk(t *testing.T) {
	inWorld(t, 5, func(s spread) {
		s.must(s.Configure(s.ctx, s.table, client.KVSettings{RangeBytes: 64 * dc.KiB}), s.Split(s.ctx, s.table, "z"))
		s.fill(600)
		time.Sleep(5 * time.Minute)
		for _, g := range s.stat().Ranges {
			if g.Bytes > 64*dc.KiB || g.Bytes < 16*dc.KiB && g.Start != "z" {
				s.Errorf("a range has %d bytes: %+v", g.Bytes, g)
			}
		}
		sizes := s.by(func(g client.KVRange) float64 { return float64(g.Bytes) })
		for g, size := range sizes {
			if size > 200*dc.KiB || len(sizes) < 4 {
				s.Errorf("%s has %.0f bytes; all: %v", g, size, sizes)
			}
		}
		if stored := len(s.w.Records("r")); stored != 600 || s.stat().Rows != 600 {
			s.Errorf("%d rows are stored and %d counted, want 600", stored, s.stat().Rows)
		}
		for i := 1; i < 600; i++ {
			s.must(s.Remove(s.ctx, s.table, rowName(i), false))
		}
		time.Sleep(time.Hour)
		if got := s.stat().Ranges; len(got) != 2 || got[1].Start != "z" {
			s.Errorf("want the two ranges that a person made: %+v", got)
		}
	})
}

func TestOnThreeNodesSizeMovesNothing(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.must(s.Configure(s.ctx, s.table, client.KVSettings{RangeBytes: 64 * dc.KiB}))
		s.fill(600)
		time.Sleep(time.Minute)
		if groups := s.by(func(client.KVRange) float64 { return 1 }); len(groups) != 1 || groups[home] < 10 {
			s.Errorf("ranges by group: %v", groups)
		}
	})
}

func TestLoadIsSharedOut(t *testing.T) {
	next := 0
	for name, test := range map[string]struct {
		hash   uint32
		key    func() string
		groups int
	}{
		"rows by chance":          {0, func() string { return rowName(rand.N(200)) }, 3},
		"one row":                 {0, func() string { return rowName(7) }, 1},
		"keys that grow":          {0, func() string { next++; return rowName(next) }, 1},
		"keys that grow, hashed ": {6, func() string { next++; return rowName(next) }, 3},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 3, func(s spread) {
				s.must(s.Configure(s.ctx, s.table, client.KVSettings{RangeLoad: 50, Hash: test.hash}))
				s.fill(200)
				s.press(70*time.Second, test.key)
				loads := s.by(func(g client.KVRange) float64 { return g.Load })
				if len(loads) != test.groups || test.groups == 1 && len(s.stat().Ranges) > 1 {
					s.Errorf("want %d groups: %+v", test.groups, s.stat().Ranges)
				}
			})
		})
	}
}

func TestALargeRangeSplitsBetweenRowsThatTransactionsJoin(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		both := client.KVTxn{Then: []client.KVAction{{Key: rowName(100), Put: []byte("x")}, {Key: rowName(400), Put: []byte("y")}}}
		_, err := s.Txn(s.ctx, s.table, both)
		s.must(err, s.Configure(s.ctx, s.table, client.KVSettings{RangeBytes: 64 * dc.KiB}))
		s.fill(600)
		time.Sleep(time.Minute)
		_, err = s.Txn(s.ctx, s.table, both)
		s.must(err)
		for _, g := range s.stat().Ranges {
			if g.Rows > 64 {
				s.Errorf("a range is too large: %+v", g)
			}
		}
	})
}

func TestARangeTakesAllAlong(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Configure(s.ctx, s.table, client.KVSettings{Versions: 3}), s.put("m", "1"), s.put("m", "2"), s.put("m", "3"), s.put("m", "4"))
		s.must(s.put("short", "x"), s.SetTTL(s.ctx, s.table, "short", time.Minute), s.put("a", "x"))
		holder, before := dc.WithFence(s.ctx, dc.Fence{Lock: "l", Token: 6}), dc.WithFence(s.ctx, dc.Fence{Lock: "l", Token: 5})
		_, err := s.Put(holder, s.table, "n", client.KVPut{})
		s.must(err, s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "m", home+1))
		if _, err := s.Put(before, s.table, "n", client.KVPut{}); !errors.Is(err, dc.Stale) {
			s.Errorf("a former holder writes after the move: %v", err)
		}
		s.must(s.put("m", "5"))
		revisions, err := s.Versions(s.ctx, s.table, "m")
		s.must(err)
		var values []string
		for _, at := range append(revisions, revisions[len(revisions)-1]-1) {
			values = append(values, s.get("m", dc.Revision(at)))
		}
		if got := strings.Join(values, " "); got != "5 4 3 stale" {
			s.Errorf("the versions %v are %s", revisions, got)
		}
		s.must(s.SetTableTTL(s.ctx, s.table, time.Second), s.put("new", "x"), s.Remove(s.ctx, s.table, "m", false))
		time.Sleep(2 * time.Minute)
		if left := s.w.Records("rvx"); len(left) != 2 || s.get("short", 0) != "not found" || s.get("new", 0) != "not found" {
			s.Errorf("want the rows a and n only: %q", left)
		}
	})
}

func TestRenamesBetweenGroups(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "m", home+1), s.put("a", "1"), s.put("z", "2"), s.put("d/x", "3"), s.put("y/x", "4"))
		for _, test := range []struct {
			from, to  string
			noReplace bool
			want      dc.Kind
		}{{"a", "z", true, dc.Exists}, {"a", "y", false, dc.IsDir}, {"d", "z", false, dc.NotDir}, {"d", "y", false, dc.NotEmpty}, {"b", "z", false, dc.NotFound}, {"a", "z/c", false, dc.NotDir}} {
			if err := s.Rename(s.ctx, s.table, test.from, test.to, test.noReplace); !errors.Is(err, test.want) {
				s.Errorf("%+v: %v", test, err)
			}
		}
		var wg sync.WaitGroup // each waits for the other's intent at first
		wg.Go(func() { _ = s.Rename(s.ctx, s.table, "a", "z", false) })
		wg.Go(func() { _ = s.Rename(s.ctx, s.table, "z", "a", false) })
		wg.Wait()
		if got := s.get("a", 0) + " " + s.get("z", 0); got != "1 not found" && got != "not found 2" {
			s.Errorf("after two renames that cross: %s", got)
		}
		time.Sleep(time.Hour)
		s.must(s.Rename(s.ctx, s.table, "d/x", "y/w", false), s.Rename(s.ctx, s.table, "y", "d", false))
		if got := s.get("d/w", 0) + s.get("d/x", 0) + s.get("y", 0); got != "34not found" || s.stat().Rows != 3 {
			s.Errorf("after a column and its row were renamed: %s, %d rows", got, s.stat().Rows)
		}
	})
}

func TestOnlyAnEmptyTableIsRemoved(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.must(s.Configure(s.ctx, s.table, client.KVSettings{Hash: 6}), s.Spread(s.ctx, s.table))
		for _, key := range []string{"a", "b", "c", "d"} {
			_, err := s.Mkdir(s.ctx, s.table, key, 0o755) // which does not count as a row
			if s.must(err, s.Spread(s.ctx, s.table)); !errors.Is(s.DropTable(s.ctx, s.table, true), dc.NotEmpty) {
				s.Fatalf("a table with %s is removed", key)
			}
			s.must(s.Remove(s.ctx, s.table, key, true))
		}
		other := s.w.Client()
		s.must(s.Spread(s.ctx, s.table), other.Alive(s.ctx, s.table), s.DropTable(s.ctx, s.table, true))
		if err := other.Alive(s.ctx, s.table); !errors.Is(err, dc.NotFound) {
			s.Errorf("right after the drop, on another node: %v", err)
		}
	})
}

func TestAGroupWithoutALeaderHoldsUpOnlyItsOwnRows(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "h"), s.Split(s.ctx, s.table, "p"), s.Spread(s.ctx, s.table), s.put("z", "1"), s.put("a", "2"))
		s.w.Groups[1].Resign()
		s.KV = s.w.Client()
		if got := s.get("z", 0) + " " + s.get("i", 0); got != "1 unavailable" {
			s.Errorf("with the middle range away: %s", got)
		}
		if err := s.Move(s.ctx, s.table, "", home+1); err == nil || s.put("a", "3") != nil {
			s.Errorf("a move into it: %v; or the range is not written any more", err)
		}
	})
}

func TestALoadOverGroupsTellsWhatIsLeft(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "m"), s.Spread(s.ctx, s.table), s.put("z", "row"))
		left, err := s.Load(s.ctx, s.table, []client.KVPair{{Key: "a"}, {Key: "y"}, {Key: "z/column"}, {Key: "b"}})
		if !errors.Is(err, dc.NotDir) || !slices.Equal(left, []int{1, 2}) || s.stat().Rows != 3 {
			s.Errorf("left %v, %d rows: %v", left, s.stat().Rows, err)
		}
	})
}

// Puts that travel together are still each their own: refused alone, applied once, and their maker's.
func TestPutsInAConvoy(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.w.Trouble.Store(100)
		var wg sync.WaitGroup
		made := make([]error, 200)
		for n := range made {
			wg.Go(func() {
				ctx := dc.WithPrincipal(s.ctx, dc.Principal{UID: uint32(n % 3)})
				_, made[n] = s.Put(ctx, s.table, "once", client.KVPut{Exclusive: true})
				_, err := s.Put(ctx, s.table, "log", client.KVPut{How: client.KVAppend, Data: []byte("x")})
				if row, own := s.Put(ctx, s.table, rowName(n), client.KVPut{}); err != nil || own != nil || row.UID != uint32(n%3) {
					s.Errorf("caller %d: %v, %v, %+v", n, err, own, row)
				}
			})
		}
		wg.Wait()
		if first := slices.DeleteFunc(made, func(err error) bool { return errors.Is(err, dc.Exists) }); len(first) != 1 || first[0] != nil || len(s.get("log", 0)) != 200 {
			s.Errorf("not refused: %v; %d appends", first, len(s.get("log", 0)))
		}
	})
}

func TestAPutWhoseCallerHasLeftIsNotSent(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.must(s.put("k", "first"))
		s.w.Groups[0].Resign()
		var wg sync.WaitGroup
		put := func(key, value string, patience time.Duration, want error) {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(s.ctx, patience)
				defer cancel()
				if _, err := s.Put(ctx, s.table, key, client.KVPut{Data: []byte(value)}); !errors.Is(err, want) {
					s.Errorf("put %s: %v, want %v", key, err, want)
				}
			})
			time.Sleep(100 * time.Millisecond)
		}
		put("a", "", time.Second, dc.Unavailable)
		put("b", "", time.Second, dc.Unavailable)
		put("k", "given up", 2*time.Second, dc.Unavailable) // in a convoy that is under way then
		put("patient", "x", 9*time.Second, nil)
		time.Sleep(3 * time.Second)
		s.w.Groups[0].Lead()
		wg.Wait()
		if got := s.get("k", 0) + " " + s.get("patient", 0); got != "first x" {
			s.Errorf("the rows are %s", got)
		}
	})
}

func TestAWatchOfNothingKeepsUpWithABusyGroup(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.SetTableHistory(s.ctx, s.table, time.Minute), s.Split(s.ctx, s.table, "m"), s.Spread(s.ctx, s.table))
		w := &client.KVWatch{From: s.stat().Revision + 1, Prefix: "config"}
		for range 100 {
			_, err := s.Changes(s.ctx, s.table, w)
			s.must(err, s.put("z", "x"))
		}
	})
}

func TestAWatchThatIsBehindIgnoresARangeThatIsArriving(t *testing.T) {
	const rows = 20_000
	inWorld(t, 2, func(s spread) {
		s.must(s.SetTableHistory(s.ctx, s.table, time.Hour), s.Split(s.ctx, s.table, "m"), s.Spread(s.ctx, s.table), s.Split(s.ctx, s.table, "b"))
		w := &client.KVWatch{From: s.stat().Revision + 1}
		s.must(s.put("a", "x"))
		_, err := s.Changes(s.ctx, s.table, w)
		for from := 0; from < rows && err == nil; from += 500 {
			var batch []client.KVPair
			for i := range 500 {
				batch = append(batch, client.KVPair{Key: rowName(from + i)})
			}
			_, err = s.Load(s.ctx, s.table, batch)
		}
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { _ = s.AskMove(s.ctx, s.table.ID, []byte("b"), home, home+1) })
		for len(s.w.Records("c")) < rows+6000 && err == nil { // more than a page has come
			time.Sleep(4 * time.Millisecond)
		}
		for n := 0; n < rows; {
			changes, failed := s.Changes(s.ctx, s.table, w)
			s.must(err, failed)
			n += len(changes)
		}
	})
}

func TestVersionsAreReadAtTheRevisionOfAnotherGroup(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Configure(s.ctx, s.table, client.KVSettings{Versions: 2}), s.Split(s.ctx, s.table, "m"), s.Spread(s.ctx, s.table), s.put("a", "1"), s.put("z", "2"))
		at := s.stat().Revision
		if s.must(s.put("a", "3")); s.get("a", at) != "1" {
			s.Errorf("as of %d: %s", at, s.get("a", at))
		}
	})
}

func TestAGroupThatHasNoRangeAnyMoreIsNotNeeded(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Move(s.ctx, s.table, "", home+1), s.put("a", "1"), s.Move(s.ctx, s.table, "", home))
		s.w.Groups[1].Resign()
		if s.KV = s.w.Client(); s.stat().Rows != 1 {
			s.Errorf("%+v", s.stat())
		}
	})
}

func TestAMergeThatIsRefusedMovesNothing(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "m"), s.Spread(s.ctx, s.table))
		other := s.w.Client()
		s.must(other.Move(s.ctx, s.table, "", home+1), other.Merge(s.ctx, s.table, "m"))
		if err := s.Merge(s.ctx, s.table, "m"); !errors.Is(err, dc.Invalid) || s.stat().Ranges[0].Group != home+1 {
			s.Errorf("%v; %+v", err, s.stat().Ranges)
		}
	})
}

func TestARenameBetweenGroupsTakesPackedRows(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "m", home+1))
		s.stat()
		var batch []client.KVPair
		for i := range 100 {
			batch = append(batch, client.KVPair{Key: fmt.Sprintf("d/%03d", i), Value: []byte("v")})
		}
		if _, err := s.Load(s.ctx, s.table, batch); err != nil || len(s.w.Records("p")) == 0 {
			t.Fatal("nothing is packed", err)
		}
		s.must(s.Rename(s.ctx, s.table, "d/001", "y", false), s.put("d/000", "changed"), s.Rename(s.ctx, s.table, "d", "z", false))
		if got := fmt.Sprintf("%d %s %s %s", s.stat().Rows, s.get("y", 0), s.get("z/000", 0), s.get("z/050", 0)); got != "100 v changed v" {
			t.Error(got)
		}
	})
}
