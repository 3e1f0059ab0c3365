package cluster

import (
	"errors"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func init() {
	rows := map[string]workerAccess{dcpb.Dropped_Enter_FullMethodName: closed}
	everyMethod(rows, asUser, "dc.v1.Dropped", "List", "Leave")
	workerSuites["dropped"] = workerSuite{rows: rows, run: checkDropped}
}

func checkDropped(t *testing.T, w *workerWorld) {
	kv := client.NewKV(w.c.Client(1), w.c.Meta(1))
	dropped := func(owner dc.Principal, name string) client.Descriptor {
		d := made(kv.CreateTable(w.on(t, owner), name, 0o777))(t)
		change := client.SafeguardChange{QuotaBytes: new(uint64(100)), Trash: new(time.Hour)}
		err := errors.Join(kv.SetSafeguards(t.Context(), d, change), kv.DropTable(t.Context(), d, false))
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	own, denied, others := dropped(w.alice, "gone-own"), dropped(w.alice, "gone-denied"), dropped(w.bob, "gone-others")
	list := &dcpb.DroppedListRequest{Kind: "table"}
	reply := made(w.call(t, w.alice, dc.MetaGroup, dcpb.Dropped_List_FullMethodName, list))(t)
	if got := reply.(*dcpb.DroppedListReply).Descriptors; len(got) != 2 {
		t.Errorf("Alice sees %v", got)
	}
	w.deny(t, "deny user:alice write /dc/kv/gone-denied")
	leave := func(name string, d client.Descriptor, as string, want rpcOutcome) rpcCase {
		req := &dcpb.DroppedLeaveRequest{Kind: "table", Id: d.ID, Drops: 1, RestoreAs: as}
		return rpcCase{name, w.alice, dcpb.Dropped_Leave_FullMethodName, req, want}
	}
	w.check(t, dc.MetaGroup, []rpcCase{
		leave("restore another's", others, "gone-new", refused),
		leave("delete another's", others, "", refused),
		leave("from a denied name", denied, "gone-new", refused),
		leave("to a denied name", own, denied.Name, refused),
		leave("own", own, own.Name, succeeds),
	})
	lift := &dcpb.KVConfigureRequest{Settings: &command.KVSetTable{
		Table: own.ID, Safeguards: &command.SetSafeguards{QuotaBytes: new(uint64), ByAdmin: true},
	}}
	w.check(t, own.Group, []rpcCase{
		{"an administrator's quota", w.alice, dcpb.KV_Configure_FullMethodName, lift, refused},
	})
	w.deny(t, "deny user:alice read /dc/kv")
	const method = dcpb.Dropped_List_FullMethodName
	w.check(t, dc.MetaGroup, []rpcCase{
		{"a denied tree", w.alice, method, list, refused},
		{"a known name", w.alice, method, &dcpb.DroppedListRequest{Kind: "table", Entry: denied.Name}, succeeds},
		{"the other tree", w.alice, method, &dcpb.DroppedListRequest{Kind: "topic"}, succeeds},
	})
}
