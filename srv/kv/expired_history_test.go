package kv_test

import (
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
)

func (s spread) lacksTokenAt(at dc.Revision) {
	s.Helper()
	s.is("value", s.get("token", at), dc.NotFound.String())
	s.is("keys", s.scanned(client.KVScan{At: at, Prefix: "token"}), "")
}

func TestAnExpiredRowDoesNotComeBackWhenHistoryIsTrimmed(t *testing.T) {
	for name, moves := range map[string]bool{"in its group": false, "in the next group": true} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, func(s spread) {
				s.must(s.SetTableHistory(s.ctx, s.table, time.Minute), s.put("token", "secret"))
				resume := s.stopSweep()
				s.expire("token")
				at := s.stat().Revision
				s.lacksTokenAt(at)
				time.Sleep(20 * time.Second)
				resume()
				time.Sleep(45 * time.Second)
				if moves {
					s.must(s.Move(s.ctx, s.table, "", home+1))
				}
				s.lacksTokenAt(at)
			})
		})
	}
}

func TestAnExpiredRowDoesNotComeBackInHistoryWhenARangeMoves(t *testing.T) {
	for name, c := range map[string]struct{ written, moved string }{
		"its range after a read":                {"", "m"},
		"its range after a write to another":    {"a", "m"},
		"another range after a write to that":   {"a", ""},
		"another range after a write to itself": {"z", ""},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, func(s spread) {
				s.must(s.SetTableHistory(s.ctx, s.table, time.Hour), s.put("token", "secret"))
				s.must(s.Split(s.ctx, s.table, "m"), s.SetTTL(s.ctx, s.table, "token", time.Second))
				resume := s.stopSweep()
				before := s.stat().Revision
				if time.Sleep(time.Second); c.written != "" {
					s.must(s.put(c.written, "v"))
				}
				after := s.stat().Revision
				s.lacksTokenAt(after)
				resume()
				time.Sleep(5 * time.Second)
				for _, to := range []dc.GroupID{home + 1, home} {
					s.must(s.Move(s.ctx, s.table, c.moved, to))
					time.Sleep(5 * time.Second)
					s.is("before its end", s.get("token", before), "secret")
					s.lacksTokenAt(after)
				}
				time.Sleep(2 * time.Hour)
				s.is("records that are left", len(s.w.Records("chx")), 0)
			})
		})
	}
}

func TestARowThatExpiresDuringAMoveDoesNotComeBackInHistory(t *testing.T) {
	for _, step := range []command.KVMoveStep_Step{command.KVMoveStep_FREEZE, command.KVMoveStep_RELEASE} {
		t.Run(step.String(), func(t *testing.T) {
			inWorld(t, 2, func(s spread) {
				s.must(s.SetTableHistory(s.ctx, s.table, time.Hour), s.put("token", "secret"))
				s.must(s.SetTTL(s.ctx, s.table, "token", time.Second))
				var revision atomic.Uint64
				s.w.Intercept.Store(new(func(c *command.KVCommand) error {
					if c.GetMoveStep().GetStep() == step && revision.Load() == 0 {
						time.Sleep(time.Second)
						revision.Store(uint64(s.stat().Revision))
					}
					if c.GetExpire() != nil {
						return dc.NoSpace
					}
					return nil
				}))
				s.must(s.Move(s.ctx, s.table, "", home+1))
				s.lacksTokenAt(dc.Revision(revision.Load()))
			})
		})
	}
}

func TestTheHistoryOfAGroupWhoseClockIsBehindBringsNoRowBack(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.SetTableHistory(s.ctx, s.table, time.Hour))
		s.must(s.Split(s.ctx, s.table, "m"), s.Move(s.ctx, s.table, "", home+1))
		s.w.Groups[0].Skew(4 * time.Second)
		s.must(s.put("token", "secret"))
		s.stopSweep()
		s.expire("token")
		s.is("keys", s.scanned(client.KVScan{At: s.stat().Revision}), "") // both groups reach that revision
		s.must(s.put("a", "v"))
		at := s.stat().Revision
		s.lacksTokenAt(at)
		s.must(s.Move(s.ctx, s.table, "m", home+1))
		s.lacksTokenAt(at)
	})
}
