package kv_test

import (
	"sync"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func TestReadersGetNoHalfValueWhileItsRangeMoves(t *testing.T) {
	inThreeRanges(t, 3, func(s spread) {
		r := client.NewReplacement()
		write := func() {
			piece := client.KVPut{How: client.KVAppend, Data: []byte("x")}
			s.must(failure(s.Put(client.WithReplacement(s.ctx, r), s.table, "a", piece)))
		}
		write()
		var others sync.WaitGroup
		defer others.Wait()
		others.Go(func() {
			s.must(s.Move(s.ctx, s.table, "", home+1))
			if got := s.get("a", 0); got != "xxxx" {
				s.Errorf("after the move a reader got %q", got)
			}
		})
		for range 3 {
			time.Sleep(dc.ReplacePause * 3 / 4)
			write()
		}
		s.must(s.HoldReaders(s.ctx, s.table, "a", r, true))
	})
}
