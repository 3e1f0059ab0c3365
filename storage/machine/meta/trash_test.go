package meta

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage/command"
)

func (s state) table(name string) uint64 {
	op := &command.MetaCreateDescriptor{Kind: "table", Name: name, Uid: 7}
	return s.must(&command.MetaCommand{Op: &command.MetaCommand_CreateDescriptor{CreateDescriptor: op}}).Descriptor_.Id
}

func enterOp(id, drops uint64) *command.MetaCommand {
	op := &command.MetaEnterTrash{Kind: "table", Id: id, Drops: drops, TrashedMs: 1000, KeepMs: 1000}
	return &command.MetaCommand{Op: &command.MetaCommand_EnterTrash{EnterTrash: op}}
}

func leaveOp(id uint64, name string, uid uint32) *command.MetaCommand {
	op := &command.MetaLeaveTrash{Kind: "table", Id: id, Drops: 1, RestoreAs: name, CallerUid: uid}
	return &command.MetaCommand{Op: &command.MetaCommand_LeaveTrash{LeaveTrash: op}}
}

func leftOp(id uint64, inUse bool) *command.MetaCommand {
	op := &command.MetaLeftTrash{Kind: "table", Id: id, Drops: 1, InUse: inUse}
	return &command.MetaCommand{Op: &command.MetaCommand_LeftTrash{LeftTrash: op}}
}

// wantNames compares the tables, and in brackets the trash, as NAME=ID.
func (s state) wantNames(want string) {
	s.t.Helper()
	var got []string
	for _, d := range List(s.Copy(), "table", "", 10) {
		got = append(got, fmt.Sprintf("%s=%d", d.Name, d.Id))
	}
	for d := range Trash(s.Copy(), "table", "") {
		got = append(got, fmt.Sprintf("[%s=%d]", d.Trash.Entry, d.Id))
	}
	if strings.Join(got, " ") != want {
		s.t.Errorf("got %v, want %s", got, want)
	}
}

func TestTrashKeepsEveryTableOfOneName(t *testing.T) {
	s, name := fresh(t), strings.Repeat("é", 127)
	for range 3 {
		s.must(enterOp(s.table(name), 1))
	}
	const stamp = "@19700101-000001.000000"
	s.wantNames(fmt.Sprintf("[%s.2=2] [%s=1] [%s=3]", name[:230]+stamp, name[:232]+stamp, name))
}

func TestTrashIgnoresLateCommands(t *testing.T) {
	s := fresh(t)
	id := s.table("t")
	mark := &command.MetaCommand{
		Op: &command.MetaCommand_MarkDropping{MarkDropping: &command.MetaMarkDropping{Kind: "table", Id: id}},
	}
	s.must(mark) // a client has met the drop before the home reports it
	s.table("t")
	s.must(enterOp(id, 1))
	s.wantNames("t=2 [t=1]")
	s.fails(leaveOp(id, "t", 7), dc.Exists)
	s.fails(leaveOp(id, ".dc", 7), dc.Invalid)
	s.fails(leaveOp(id, "u", 8), dc.Denied)
	s.must(leaveOp(id, "u", 7))
	s.fails(leaveOp(id, "", 0), dc.NotFound)
	s.must(leftOp(id, false))
	s.must(mark)
	s.wantNames("t=2 u=1")
	s.must(enterOp(id, 1))
	s.wantNames("t=2 u=1 [=1]")
	s.must(enterOp(id, 2))
	s.must(leftOp(id, false))
	s.fails(leaveOp(id, "", 0), dc.NotFound)
	s.wantNames("t=2 [u=1]")
}

func TestTrashNamesATableWhoseRestoreWasLost(t *testing.T) {
	s := fresh(t)
	id := s.table("t")
	s.must(enterOp(id, 1))
	s.must(leaveOp(id, "", 0))
	s.must(leftOp(id, true))
	s.wantNames("recovered-1=1")
}
