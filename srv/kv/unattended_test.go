package kv_test

import (
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
	"missingos/srv/internal/unattendedtest"
	"missingos/storage/command"
)

func TestASweepThatKeepsFailingIsReportedWhileOthersSucceed(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		other := s
		other.table = s.w.Table()
		s.must(s.put("a", "v"), other.put("a", "v"))
		s.w.Intercept.Store(new(func(c *command.KVCommand) error {
			if c.GetSweep().GetTable() == s.table.ID {
				return dc.Internal
			}
			return nil
		}))
		s.must(s.DropTable(s.ctx, s.table, false))
		time.Sleep(time.Minute)
		s.must(s.DropTable(s.ctx, other.table, false))
		time.Sleep(20 * time.Second)
		unattendedtest.WantAlert(s, s.w.Log, unattended.Tables, `run the task "sweep" of its tables`)
		s.w.Intercept.Store(nil)
		time.Sleep(time.Minute)
		unattendedtest.WantNone(s, s.w.Log)
	})
}

func TestOutcomesThatCannotBeSentAreReported(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.separateRows()
		s.w.Intercept.Store(new(func(c *command.KVCommand) error {
			if c.GetFinish() != nil {
				return dc.Internal
			}
			return nil
		}))
		s.must(s.increment("a", "m", "z"))
		time.Sleep(10 * time.Minute)
		unattendedtest.WantAlert(s, s.w.Log, unattended.Tables, "send the outcomes of transactions to another group")
		s.w.Intercept.Store(nil)
		time.Sleep(time.Minute)
		unattendedtest.WantNone(s, s.w.Log)
		s.settledAt("1")
	})
}
