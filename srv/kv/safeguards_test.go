package kv_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
)

func (s spread) quota(bytes uint64) error {
	return s.SetSafeguards(s.ctx, s.table, client.SafeguardChange{QuotaBytes: &bytes})
}

func (s spread) refuses(what string, err error, want dc.Kind) {
	s.Helper()
	if !errors.Is(err, want) {
		s.Errorf("%s: got %v, want %v", what, err, want)
	}
}

// inThreeGroups puts the keys from h and from q on into groups of their own.
func (s spread) inThreeGroups() {
	s.must(s.Configure(s.ctx, s.table, client.KVSettings{Auto: new(false)}), s.Split(s.ctx, s.table, "h"),
		s.Split(s.ctx, s.table, "q"), s.Move(s.ctx, s.table, "h", home+1), s.Move(s.ctx, s.table, "q", home+2))
}

func (s spread) electAll() {
	for _, g := range s.w.Groups {
		g.Resign()
		g.Lead()
	}
}

func (s spread) endTrash(drops uint64, restore bool) error {
	d := &command.MetaDescriptor{Id: s.table.ID, Group: uint64(home), Drops: drops, Dropping: !restore}
	return s.EndTrash(s.ctx, d)
}

func failure[T any](_ T, err error) error { return err }

func TestQuotaRefusesEveryWayToGrow(t *testing.T) {
	for _, shared := range []bool{false, true} {
		inWorld(t, 3, func(s spread) {
			if shared {
				s.inThreeGroups()
			}
			s.must(s.quota(20), s.put("a", "9"), s.put("d/e", "1234"), s.put("r", "1234567890"))
			put := func(p client.KVPut) error { return failure(s.Put(s.ctx, s.table, "a", p)) }
			txn := func(all ...client.KVAction) client.KVTxn { return client.KVTxn{Then: all} }
			add, remove := client.KVAction{Key: "a", Add: new(int64(1))}, client.KVAction{Key: "a", Delete: true}
			putB := client.KVAction{Key: "b", Put: []byte("x")}
			for what, err := range map[string]error{
				"create":           s.put("i", ""),
				"replace":          s.put("a", "12"),
				"append":           put(client.KVPut{How: client.KVAppend, Data: []byte("x")}),
				"resize":           put(client.KVPut{How: client.KVResize, Offset: 2}),
				"mkdir":            failure(s.Mkdir(s.ctx, s.table, "m", 0o755)),
				"rename":           s.Rename(s.ctx, s.table, "a", "ab", false),
				"rename far":       s.Rename(s.ctx, s.table, "a", "zz", false),
				"rename directory": s.Rename(s.ctx, s.table, "d", "dd", false),
				"load":             failure(s.Load(s.ctx, s.table, []client.KVPair{{Key: "i"}, {Key: "j"}})),
				"transaction":      failure(s.Txn(s.ctx, s.table, txn(add, putB))),
				"batch":            s.Txns(s.ctx, s.table, []client.KVTxn{txn(add), txn(putB)})[0].Err,
			} {
				s.refuses(what, err, dc.OverQuota)
			}
			if st := s.stat(); st.Bytes != 20 || st.Rows != 3 || s.get("a", 0) != "9" {
				s.Errorf("refused changes left %+v", st)
			}
			s.must(failure(s.Txn(s.ctx, s.table, txn(putB, remove))), s.Rename(s.ctx, s.table, "b", "z", false))
			s.must(s.Remove(s.ctx, s.table, "r", false), s.put("i", "1234567890"))
			s.must(s.quota(1), s.put("i", "less"), s.Move(s.ctx, s.table, "", home+1), s.quota(0), s.put("b", "more"))
		})
	}
}

func TestUndoExceedsTheQuotaWithinItsLimit(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		var revisions []dc.Revision
		for i := range 20 {
			row, err := s.Put(s.ctx, s.table, rowName(i), client.KVPut{})
			s.must(err)
			revisions = append(revisions, row.Revision)
		}
		s.must(s.quota(1))
		for i, revision := range revisions {
			undo := client.KVPut{Data: make([]byte, dc.MiB), IfRevision: revision, Undo: true}
			if _, err := s.Put(s.ctx, s.table, rowName(i), undo); (err == nil) != (i < dc.KVUndoOverQuotaBytes/dc.MiB) {
				s.Errorf("undo %d: %v", i, err)
			}
		}
	})
}

func TestSharedQuotaIsExceededWithinItsBound(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		const quota, rowBytes, writers = 200_000, 200, "abijrs"
		s.inThreeGroups()
		s.must(s.quota(quota))
		var all sync.WaitGroup
		for _, prefix := range writers {
			all.Go(func() {
				var err error
				for i := 0; err == nil && i <= quota/rowBytes; i++ {
					err = s.put(fmt.Sprintf("%c%04d", prefix, i), strings.Repeat("v", rowBytes-5))
				}
				s.refuses("the last put", err, dc.OverQuota)
			})
		}
		time.Sleep(100 * time.Millisecond)
		s.electAll()
		all.Wait()
		if got := int(s.stat().Bytes); got < quota || got > quota+2*quota/100+len(writers)*rowBytes {
			s.Errorf("the table has %d bytes", got)
		}
	})
}

// The drop comes at each step of a move and of a rename between groups.
func TestTableComesBackWholeFromTheTrash(t *testing.T) {
	for delay := time.Duration(0); delay < 40*time.Millisecond; delay += 4 * time.Millisecond {
		inWorld(t, 3, func(s spread) {
			s.inThreeGroups()
			s.fill(50)
			s.must(s.put("a", "v"), s.SetSafeguards(s.ctx, s.table, client.SafeguardChange{Trash: new(time.Hour)}))
			time.Sleep(5 * time.Second)
			var all sync.WaitGroup
			all.Go(func() { _ = s.Move(s.ctx, s.table, "h", home) })
			all.Go(func() { _ = s.Rename(s.ctx, s.table, "a", "z", false) })
			time.Sleep(delay)
			s.must(s.DropTable(s.ctx, s.table, false))
			for _, key := range []string{"b", "i", "r"} {
				s.refuses("put in the trash", s.put(key, ""), dc.NotFound)
			}
			all.Wait()
			s.electAll()
			s.must(s.endTrash(1, true), s.endTrash(1, true))
			time.Sleep(time.Minute)
			renamed := s.get("a", 0) + s.get("z", 0)
			if st := s.stat(); st.Rows != 51 || len(s.w.Records("r")) != 51 || strings.Count(renamed, "v") != 1 {
				s.Errorf("after %s: %q in %+v", delay, renamed, st)
			}
			s.must(s.put("a", ""), s.put("i", ""), s.put("z", ""))
		})
	}
}

func TestNewLeaderReportsADropAndLateDecisionsAreRefused(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.inThreeGroups()
		s.must(s.put("r", "v"), s.SetSafeguards(s.ctx, s.table, client.SafeguardChange{Trash: new(time.Hour)}))
		s.w.Trash.Down.Store(true)
		s.refuses("drop without meta", s.DropTable(s.ctx, s.table, false), dc.Unavailable)
		s.electAll()
		s.w.Trash.Down.Store(false)
		time.Sleep(time.Minute)
		if got := s.w.Trash.Last.Load(); got.GetDrops() != 1 || len(got.Groups) != 3 {
			s.Errorf("meta has heard %v", got)
		}
		s.must(s.endTrash(1, true))
		s.refuses("late deletion", s.endTrash(1, false), dc.Conflict)
		s.must(s.DropTable(s.ctx, s.table, false))
		s.refuses("late restore", s.endTrash(1, true), dc.Conflict)
		s.must(s.endTrash(2, false), s.endTrash(2, false))
		time.Sleep(time.Minute)
		if left := s.w.Records("rg"); len(left) > 0 {
			s.Errorf("left %q", left)
		}
	})
}
