package kv_test

import (
	"strings"
	"testing"
	"time"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

func TestAUniqueIndexIsVerifiedAgainAfterARecovery(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "m", home+1))
		s.must(s.CreateIndex(s.ctx, s.table, uniqueN), s.put("a", withN("1")))
		// The member goes back to a time when its row had the value that the home's row has now.
		s.must(s.w.Edit(s.ctx, home+1, func(tx storage.Tx) {
			put := kv.Command(2, &command.KVPut{Table: s.table.ID, Key: []byte("z"), Data: []byte(withN("1"))})
			for _, check := range kv.UniqueChecks(tx, tx.Clock(), command.Append(nil, put)) {
				put.Verdicts = append(put.Verdicts, &command.KVVerdict{Digest: check.Digest})
			}
			s.must(failure(kv.New().Apply(tx, command.Append(nil, put))))
			s.must(s.w.Groups[0].Local(func(safe storage.Reader) error {
				all := []storage.GroupState{{Reader: safe, Group: home}, {Reader: tx, Group: home + 1, Forced: true}}
				kv.Recover(tx, home+1, all, 0)
				return nil
			}))
		}))
		time.Sleep(time.Minute)
		if got := s.failures(); !strings.Contains(got, "two rows have the same value") {
			s.Errorf("the index's failure is %q", got)
		}
	})
}
