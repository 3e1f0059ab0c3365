package cluster

import (
	"slices"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dcpb"
)

func kvSearch(t client.Descriptor, query string) *dcpb.KVSearchRequest {
	return &dcpb.KVSearchRequest{Table: t.ID, Index: "words", Query: []byte(query), Limit: 10, TablePerm: openTable}
}

func (f *workerTables) searches(t *testing.T) {
	const search = dcpb.KV_Search_FullMethodName
	bob := f.on(t, f.bob)
	if err := f.kv.CreateIndex(bob, f.shared, client.KVIndex{Name: "words", Text: true}); err != nil {
		t.Fatal(err)
	}
	if all := made(f.kv.Search(bob, f.shared, client.KVSearch{Index: "words", Query: "bob"}))(t); len(all) != 4 {
		t.Errorf("the owner finds %v, want four rows", all)
	}
	f.check(t, f.shared.Group, []rpcCase{
		{"a false mode", f.alice, search, kvSearch(f.private, "bob"), refused},
		{"shared", f.alice, search, kvSearch(f.shared, "bob"), succeeds},
	})
	var keys []string
	reply := made(f.call(t, f.alice, f.shared.Group, search, kvSearch(f.shared, "bob")))(t)
	for _, hit := range reply.(*dcpb.KVSearchReply).Hits {
		keys = append(keys, string(hit.Key))
	}
	if slices.Sort(keys); !slices.Equal(keys, []string{"listed/x", "public"}) {
		t.Errorf("another user finds %q, want only listed/x and public", keys)
	}
}
