package kv_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// numbers returns a JSON array of n numbers.
func numbers(n int) string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprint(i)
	}
	return "[" + strings.Join(all, ",") + "]"
}

func rowsWithArrays(n int) (rows []client.KVPair) {
	for i := range n {
		rows = append(rows, client.KVPair{Key: rowName(i), Value: []byte(withN(numbers(100)))})
	}
	return rows
}

func (s spread) createIndexes(n int) {
	for i := range n {
		s.must(s.CreateIndex(s.ctx, s.table, client.KVIndex{Name: fmt.Sprint("n", i), Field: ".n"}))
	}
}

func (s spread) failures() (all string) {
	for _, ix := range s.stat().Indexes {
		all += ix.Failure
	}
	return all
}

func TestAQuotaBoundsIndexes(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.must(s.quota(20 * dc.KiB))
		s.createIndexes(dc.MaxKVIndexes)
		rows := rowsWithArrays(10)
		s.must(failure(s.Load(s.ctx, s.table, rows[:6])))
		s.refuses("load", failure(s.Load(s.ctx, s.table, rows)), dc.OverQuota)
		s.refuses("put", s.put("another", string(rows[0].Value)), dc.OverQuota)
		s.refuses("transaction", s.setN("another="+numbers(100)), dc.OverQuota)
		s.must(s.put(rows[0].Key, string(rows[0].Value)+"\n"), s.put("text", "no entries"))
		s.must(s.Remove(s.ctx, s.table, rows[0].Key, false), s.put("another", string(rows[0].Value)))
	})
}

func TestTheBuildOfAnIndexStopsAtTheQuota(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.must(s.quota(64*dc.KiB), failure(s.Load(s.ctx, s.table, rowsWithArrays(200))))
		s.createIndexes(3)
		time.Sleep(time.Minute)
		if got := s.failures(); !strings.Contains(got, "quota") {
			s.Errorf("the indexes' failures are %q", got)
		}
		s.must(s.quota(dc.MiB))
		time.Sleep(time.Minute)
		if last := s.stat().Indexes[2]; s.failures() != "" || last.Building || last.Rows != 200 {
			s.Errorf("with a higher quota: %+v", last)
		}
	})
}

func TestOneCommandHasALimitedNumberOfIndexEntries(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.createIndexes(dc.MaxKVIndexes)
		rows := rowsWithArrays(750)
		s.refuses("load", failure(s.Load(s.ctx, s.table, rows)), dc.TooLarge)
		var puts []client.KVAction
		for _, r := range rows[:200] {
			puts = append(puts, client.KVAction{Key: r.Key, Put: r.Value})
		}
		s.refuses("transaction", failure(s.Txn(s.ctx, s.table, client.KVTxn{Then: puts})), dc.TooLarge)
		s.must(failure(s.Load(s.ctx, s.table, rows[:4])))
	})
}

func TestNoRowEscapesAUniqueIndex(t *testing.T) {
	tooMany := numbers(dc.MaxKVIndexValues + 1)
	withUniqueN(t, func(s spread) {
		s.refuses("put", s.put("a", withN(tooMany)), dc.TooLarge)
		s.refuses("a long number", s.put("a", withN(strings.Repeat("7", 2000))), dc.TooLarge)
		s.refuses("transaction", s.setN("a=1 z="+tooMany), dc.TooLarge)
		s.must(s.put("a", withN(numbers(dc.MaxKVIndexValues))))
	})
	inThreeRanges(t, 3, func(s spread) {
		s.must(s.put("z", withN(tooMany)))
		s.refuses("the definition", s.CreateIndex(s.ctx, s.table, uniqueN), dc.TooLarge)
		s.must(s.put("z", withN("1")), s.CreateIndex(s.ctx, s.table, uniqueN))
	})
}

func TestAReservedValueIsKeptUntilItsRowIsComplete(t *testing.T) {
	withUniqueN(t, func(s spread) {
		for _, end := range []func() error{
			func() error {
				return failure(s.Put(s.ctx, s.table, "a", client.KVPut{How: client.KVTouch, Release: true}))
			},
			func() error { return s.put("a", withN("2")) },
			func() error { return s.Remove(s.ctx, s.table, "a", false) },
		} {
			s.must(s.put("a", withN("1")))
			if r, err := s.Put(s.ctx, s.table, "a", client.KVPut{Data: []byte("{"), Reserve: true}); !r.Reserving {
				s.Fatalf("got %+v, %v", r, err)
			}
			time.Sleep(time.Minute)
			s.wantDuplicate(s.put("z", withN("1")))
			s.must(end(), s.put("z", withN("1")), s.Remove(s.ctx, s.table, "z", false))
		}
	})
}

func TestATemporaryRowIsCheckedWhenItIsRenamed(t *testing.T) {
	withUniqueN(t, func(s spread) {
		copyOf := func(n string) error {
			return failure(s.Put(s.ctx, s.table, "tmp", client.KVPut{Data: []byte(withN(n)), Temporary: true}))
		}
		s.must(s.setN("a=1 z=2"), copyOf("2"))
		if ix := s.stat().Indexes[0]; ix.Rows != 2 || ix.Skipped != 1 {
			s.Errorf("with the copy: %+v", ix)
		}
		s.wantDuplicate(s.Rename(s.ctx, s.table, "tmp", "a", false), s.Rename(s.ctx, s.table, "tmp", "u", false))
		s.must(s.Rename(s.ctx, s.table, "tmp", "z", false), copyOf("1"), s.Rename(s.ctx, s.table, "tmp", "a", false))
		s.wantDuplicate(s.put("b", withN("1")), s.put("b", withN("2")))
		time.Sleep(time.Minute)
		if ix := s.stat().Indexes[0]; ix.Rows != 2 || ix.Skipped != 0 {
			s.Errorf("got %+v", ix)
		}
	})
}

func TestAReservationEndsWhenItsRowMoves(t *testing.T) {
	inThreeRanges(t, 3, func(s spread) {
		s.must(s.CreateIndex(s.ctx, s.table, uniqueN), s.Split(s.ctx, s.table, "c"), s.put("a", withN("1")))
		s.must(failure(s.Put(s.ctx, s.table, "a", client.KVPut{Data: []byte("{"), Reserve: true})))
		s.must(s.Move(s.ctx, s.table, "", home+1))
		time.Sleep(time.Minute)
		s.must(s.put("a", withN("1")))
	})
}
