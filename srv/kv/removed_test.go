package kv_test

import (
	"fmt"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func (s spread) useTrash() {
	s.must(s.SetSafeguards(s.ctx, s.table, client.SafeguardChange{Trash: new(7 * 24 * time.Hour)}))
}

func TestRemovedRowsGoToTheTrashWithTheirTable(t *testing.T) {
	const rows = 1500 // more than one step puts back
	inThreeRanges(t, 3, func(s spread) {
		s.useTrash()
		s.must(s.CreateIndex(s.ctx, s.table, uniqueN), s.put("a/b", withN("1")), s.put("other", "x"))
		s.must(failure(s.Put(s.ctx, s.table, "z", client.KVPut{Data: []byte("private"), Mode: 0o600})))
		s.fill(rows)
		rm := client.WithRemover(s.ctx, 7)
		s.must(s.Remove(client.WithRemover(s.ctx, 8), s.table, "other", false))
		s.must(s.Remove(rm, s.table, "a/b", false), s.Remove(rm, s.table, "a", true), s.Remove(rm, s.table, "z", false))
		for n := range rows {
			s.must(s.Remove(rm, s.table, rowName(n), false))
		}
		s.must(s.DropTable(rm, s.table, true))
		s.electAll()
		s.must(s.endTrash(1, true))

		z, err := s.Stat(s.ctx, s.table, "z")
		if st := s.stat(); err != nil || st.Rows != rows+2 || z.Mode != 0o600 || s.get("a/b", 0) != withN("1") {
			s.Errorf("restored %d rows, and z as %+v, %v", st.Rows, z, err)
		}
		s.wantDuplicate(s.put("c", withN("1")))
	})
}

func TestRemovedRowsAreForgottenInTime(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.useTrash()
		rm := client.WithRemover(s.ctx, 7)
		s.must(s.put("old", "x"), s.put("new", "x"), s.Remove(rm, s.table, "old", false))
		time.Sleep(dc.KVRemovedTime + time.Hour)
		s.must(s.Remove(rm, s.table, "new", false), s.DropTable(rm, s.table, true), s.endTrash(1, true))
		if got := fmt.Sprint(s.stat().Rows, s.get("new", 0)); got != "1x" {
			s.Errorf("got %s, want only the row new", got)
		}
	})
}

func TestRemovedRowsGoToTheTrashWhenAnotherProcessRepeatsTheRmdir(t *testing.T) {
	inThreeRanges(t, 3, func(s spread) {
		s.useTrash()
		rm := client.WithRemover(s.ctx, 7)
		s.must(s.put("z", "x"), s.Remove(rm, s.table, "z", false))
		s.w.Groups[2].Resign()
		if s.DropTable(rm, s.table, true) == nil {
			s.Fatal("the table was dropped without one of its groups")
		}
		s.w.Groups[2].Lead()
		if s.must(s.DropTable(s.ctx, s.table, true), s.endTrash(1, true)); s.get("z", 0) != "x" {
			s.Error("the row is gone")
		}
	})
}
