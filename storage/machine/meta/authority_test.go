package meta

import (
	"testing"

	"missingos/srv/dc"
	"missingos/storage/command"
)

func recordKeyOp(n uint64, key string) *command.MetaCommand {
	op := &command.MetaRecordKey{Node: n, KeyHash: []byte(key)}
	return &command.MetaCommand{Op: &command.MetaCommand_RecordKey{RecordKey: op}}
}

func beginOp() *command.MetaCommand {
	return &command.MetaCommand{Op: &command.MetaCommand_BeginRotation{BeginRotation: &command.MetaBeginRotation{}}}
}

func advanceOp(epoch uint64) *command.MetaCommand {
	op := &command.MetaAdvanceRotation{IfEpoch: epoch}
	return &command.MetaCommand{Op: &command.MetaCommand_AdvanceRotation{AdvanceRotation: op}}
}

func TestAKeyIsRecordedOnce(t *testing.T) {
	s := fresh(t)
	s.fails(beginOp(), dc.Busy)
	s.must(recordKeyOp(1, "k"))
	s.must(recordKeyOp(1, "k"))
	s.fails(recordKeyOp(1, "other"), dc.Denied)
	s.fails(recordKeyOp(2, "k"), dc.NotFound)
	s.must(beginOp())
}

func TestNobodyJoinsWithATokenFromBeforeTheEndOfARotation(t *testing.T) {
	s := fresh(t)
	s.must(recordKeyOp(1, "k"))
	s.must(mint("before", s.Clock()+1e6))
	s.fails(advanceOp(0), dc.Conflict)
	s.must(beginOp())
	first := uint64(s.Clock()) // above the epochs of rotations that the state may have lost
	for epoch := first; epoch < first+3; epoch++ {
		s.must(beginOp()) // it begins nothing more
		s.fails(mint("during", s.Clock()+1e6), dc.Busy)
		s.fails(join("before", "k2", "second"), dc.Denied)
		s.fails(advanceOp(epoch-1), dc.Conflict)
		s.must(advanceOp(epoch))
	}
	s.fails(advanceOp(first+2), dc.Conflict)
	s.fails(join("before", "k2", "second"), dc.Denied)
	s.must(mint("after", s.Clock()+1e6))
	s.must(join("after", "k2", "second"))
}
