package cluster

import (
	"cmp"
	"errors"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// commits checks that each part of a transaction is judged, whatever it claims. The policy denies Alice kv-own/pay.
func (f *workerTables) commits(t *testing.T) {
	part := func(table client.Descriptor, key string) *command.KVPart {
		action := &command.KVAction{Key: []byte(key), Act: &command.KVAction_Append{Append: []byte("x")}}
		return &command.KVPart{Group: uint64(table.Group), TablePerm: openTable, Txn: &command.KVTxn{
			Table: table.ID, Then: []*command.KVAction{action}, Owner: &command.KVOwner{}, Caller: &command.KVCaller{},
		}}
	}
	commit := func(a, b *command.KVPart) error {
		r := &dcpb.KVCommitRequest{Parts: []*command.KVPart{a, b}}
		reply, err := f.call(t, f.alice, dc.GroupID(max(a.Group, b.Group)), dcpb.KV_Commit_FullMethodName, r)
		res, _ := reply.(*command.KVResult)
		return cmp.Or(err, res.GetRefusal().Err())
	}
	own, shared := part(f.own, "commit"), part(f.shared, "commit")
	for name, err := range map[string]error{
		"another's row": commit(own, part(f.shared, "public")),
		"a false mode":  commit(own, part(f.private, "x")),
		"a denied row":  commit(shared, part(f.own, "pay/x")),
	} {
		if !errors.Is(err, dc.Denied) {
			t.Errorf("a transaction with %s gives %v", name, err)
		}
	}
	if err := commit(own, shared); err != nil {
		t.Fatal(err)
	}
	for _, table := range []client.Descriptor{f.own, f.shared} {
		row, value, err := f.kv.Get(f.on(t, f.bob), table, "commit")
		if string(value) != "x" || row.UID != f.alice.UID {
			t.Errorf("%s has %q of uid %d, %v", table.Name, value, row.UID, err)
		}
	}
}
