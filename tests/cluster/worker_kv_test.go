package cluster

import (
	"errors"
	"math"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func init() {
	rows := map[string]workerAccess{dcpb.KV_Carry_FullMethodName: closed, dcpb.KV_Probe_FullMethodName: closed}
	everyMethod(rows, asUser, "dc.v1.KV", "Get", "Gets", "Versions", "List", "Scan", "Changes", "Stat", "Advance",
		"Put", "Puts", "Remove", "Mkdir", "Rename", "SetAttr", "Replace", "Txn", "Load", "Split", "Merge", "Move",
		"Txns", "Commit", "Hold",
		"SetHistory", "SetTable", "Configure", "Drop", "Search")
	rows[dcpb.KVLeases_Connect_FullMethodName], rows[dcpb.KVLeases_Get_FullMethodName] = asNode, asUser
	workerSuites["kv"] = workerSuite{rows: rows, run: func(t *testing.T, w *workerWorld) {
		f := newWorkerTables(t, w)
		f.reads(t)
		f.searches(t)
		f.changes(t)
		f.batches(t)
		f.wholeTables(t)
		f.policy(t)
		f.commits(t)
	}}
}

// made returns the result of making a fixture.
func made[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// workerTables has Bob's tables "shared" (mode 1777) and "private" (0700), and Alice's table "own".
type workerTables struct {
	*workerWorld
	kv                   *client.KV
	shared, private, own client.Descriptor
}

func newWorkerTables(t *testing.T, w *workerWorld) *workerTables {
	f := &workerTables{workerWorld: w, kv: client.NewKV(w.c.Client(1), client.NewMeta(w.c.Client(1)))}
	bob, alice := w.on(t, w.bob), w.on(t, w.alice)
	f.shared = made(f.kv.CreateTable(bob, "kv-shared", 0o1777))(t)
	f.private = made(f.kv.CreateTable(bob, "kv-private", 0o700))(t)
	f.own = made(f.kv.CreateTable(alice, "kv-own", 0o755))(t)
	made(f.kv.Mkdir(bob, f.shared, "closed", 0o700))(t)
	made(f.kv.Mkdir(bob, f.shared, "listed", 0o755))(t)
	for key, mode := range map[string]uint32{"public": 0o644, "secret": 0o600, "closed/x": 0o666, "listed/x": 0o666} {
		made(f.kv.Put(bob, f.shared, key, client.KVPut{Data: []byte("bob"), Mode: mode}))(t)
	}
	made(f.kv.Put(bob, f.private, "x", client.KVPut{Data: []byte("bob"), Mode: 0o666}))(t)
	for _, key := range []string{"pay/x", "free/x"} {
		made(f.kv.Put(alice, f.own, key, client.KVPut{Data: []byte("alice"), Mode: 0o644}))(t)
	}
	return f
}

// openTable is a false claim about a table's mode.
var openTable = &command.KVOwner{Uid: 1001, Mode: 0o777}

func kvGet(t client.Descriptor, key string, value bool) *dcpb.KVGetRequest {
	return &dcpb.KVGetRequest{Table: t.ID, Key: []byte(key), Value: value}
}

func kvPut(t client.Descriptor, key string) *dcpb.KVPutRequest {
	return &dcpb.KVPutRequest{Table: t.ID, Key: []byte(key), Data: []byte("alice"), Mode: 0o444}
}

func kvRename(t client.Descriptor, from, to string, target dc.GroupID) *dcpb.KVRenameRequest {
	return &dcpb.KVRenameRequest{Table: t.ID, From: []byte(from), To: []byte(to), Target: uint64(target)}
}

func kvTxnPut(t client.Descriptor, key string) *dcpb.KVTxnRequest {
	put := &dcpb.KVAction{Key: []byte(key), Act: &dcpb.KVAction_Put{Put: []byte("alice")}}
	return &dcpb.KVTxnRequest{Table: t.ID, Then: []*dcpb.KVAction{put}, TablePerm: openTable}
}

func kvLoad(t client.Descriptor, key string) *dcpb.KVLoadRequest {
	return &dcpb.KVLoadRequest{Table: t.ID, Pairs: command.AppendPair(nil, key, []byte("alice")), TablePerm: openTable}
}

func (f *workerTables) reads(t *testing.T) {
	const get, list = dcpb.KV_Get_FullMethodName, dcpb.KV_List_FullMethodName
	alice, shared, private := f.alice, f.shared, f.private
	f.check(t, shared.Group, []rpcCase{
		{"a public row", alice, get, kvGet(shared, "public", true), succeeds},
		{"a public row, by a job", f.job, get, kvGet(shared, "public", true), succeeds},
		{"stat of a private row", alice, get, kvGet(shared, "secret", false), succeeds},
		{"a private row", alice, get, kvGet(shared, "secret", true), refused},
		{"a private row, by a job", f.job, get, kvGet(shared, "secret", true), refused},
		{"below a closed directory", alice, get, kvGet(shared, "closed/x", false), refused},
		{
			"a false mode", alice, get, &dcpb.KVGetRequest{Table: private.ID, Key: []byte("x"), TablePerm: openTable},
			refused,
		},
		{"its own", f.daemon, dcpb.KVLeases_Connect_FullMethodName, &dcpb.DataLeasesRequest{}, succeeds},
		{"public", alice, dcpb.KVLeases_Get_FullMethodName, kvGet(shared, "public", true), succeeds},
		{"private", alice, dcpb.KVLeases_Get_FullMethodName, kvGet(shared, "secret", true), refused},
		{"public", alice, dcpb.KV_Versions_FullMethodName, kvGet(shared, "public", false), succeeds},
		{"closed", alice, dcpb.KV_Versions_FullMethodName, kvGet(shared, "closed/x", false), refused},
		{"public", alice, list, &dcpb.KVListRequest{Table: shared.ID, Dir: []byte("listed")}, succeeds},
		{"a closed directory", alice, list, &dcpb.KVListRequest{Table: shared.ID, Dir: []byte("closed")}, refused},
		{"a private table", alice, list, &dcpb.KVListRequest{Table: private.ID}, refused},
		{"private", alice, dcpb.KV_Scan_FullMethodName, &dcpb.KVScanRequest{Table: private.ID}, refused},
		{"private", alice, dcpb.KV_Hold_FullMethodName, &dcpb.KVHoldRequest{Table: private.ID}, refused},
		{"shared", alice, dcpb.KV_Hold_FullMethodName, &dcpb.KVHoldRequest{Table: shared.ID}, succeeds},
		{"private", alice, dcpb.KV_Changes_FullMethodName, &dcpb.KVChangesRequest{Table: private.ID}, refused},
		{"private", alice, dcpb.KV_Advance_FullMethodName, &dcpb.KVAdvanceRequest{Table: private.ID}, refused},
		{
			"a little", alice, dcpb.KV_Advance_FullMethodName, &dcpb.KVAdvanceRequest{Table: shared.ID, Revision: 9},
			succeeds,
		},
		{
			"to the end", alice, dcpb.KV_Advance_FullMethodName,
			&dcpb.KVAdvanceRequest{Table: shared.ID, Revision: math.MaxUint64}, refused,
		},
	})
	scan := &dcpb.KVScanRequest{Table: shared.ID}
	page := made(f.call(t, alice, shared.Group, dcpb.KV_Scan_FullMethodName, scan))(t).(*dcpb.KVScanReply)
	if len(page.Rows) != 2 || !page.Denied {
		t.Errorf("a scan gives %v, want only listed/x and public", page)
	}
	stat := &dcpb.KVStatRequest{Table: private.ID}
	figures := made(f.call(t, alice, private.Group, dcpb.KV_Stat_FullMethodName, stat))(t).(*dcpb.KVStatReply)
	if figures.Rows != 0 || len(figures.Ranges) != 0 {
		t.Errorf("stat of a private table gives %v", figures)
	}
}

func (f *workerTables) changes(t *testing.T) {
	const put, rename, setAttr = dcpb.KV_Put_FullMethodName, dcpb.KV_Rename_FullMethodName, dcpb.KV_SetAttr_FullMethodName
	const remove, mkdir, hold = dcpb.KV_Remove_FullMethodName, dcpb.KV_Mkdir_FullMethodName, dcpb.KV_Replace_FullMethodName
	alice, shared, id := f.alice, f.shared, f.shared.ID
	public, mine := []byte("public"), []byte("mine")
	f.check(t, shared.Group, []rpcCase{
		{"a new row", alice, put, kvPut(shared, "mine"), succeeds},
		{"her own read-only row", alice, put, kvPut(shared, "mine"), succeeds},
		{"a writable row", alice, put, kvPut(shared, "listed/x"), succeeds},
		{"another's row", alice, put, kvPut(shared, "public"), refused},
		{"into another's directory", alice, put, kvPut(shared, "listed/new"), refused},
		{"below a closed directory", alice, put, kvPut(shared, "closed/x"), refused},
		{"a private table", alice, put, kvPut(f.private, "x"), refused},
		{"another's row", alice, hold, &dcpb.KVReplaceRequest{Table: id, Key: public, Replacement: 1}, refused},
		{"her own row", alice, hold, &dcpb.KVReplaceRequest{Table: id, Key: mine, Replacement: 1, End: true}, succeeds},
		{"in a sticky directory", alice, mkdir, &dcpb.KVMkdirRequest{Table: id, Key: []byte("dir")}, succeeds},
		{"in another's directory", alice, mkdir, &dcpb.KVMkdirRequest{Table: id, Key: []byte("listed/d")}, refused},
		{"chmod", alice, setAttr, &dcpb.KVSetAttrRequest{Table: id, Key: mine, Mode: new(uint32(0o600))}, succeeds},
		{"chown", alice, setAttr, &dcpb.KVSetAttrRequest{Table: id, Key: mine, Uid: new(uint32(0))}, refused},
		{
			"another's mode", alice, setAttr, &dcpb.KVSetAttrRequest{Table: id, Key: public, Mode: new(uint32(0))},
			refused,
		},
		{
			"another's ttl", alice, setAttr, &dcpb.KVSetAttrRequest{Table: id, Key: public, TtlMs: new(int64(1))},
			refused,
		},
		{"another's row away", alice, rename, kvRename(shared, "secret", "taken", 0), refused},
		{"over another's row", alice, rename, kvRename(shared, "mine", "public", 0), refused},
		{"the same in another group", alice, rename, kvRename(shared, "mine", "public", shared.Group), refused},
		{"into a closed directory there", alice, rename, kvRename(shared, "mine", "closed/y", shared.Group), refused},
		{"her own row", alice, rename, kvRename(shared, "mine", "moved", 0), succeeds},
		{"another's row", alice, remove, &dcpb.KVRemoveRequest{Table: id, Key: public}, refused},
		{"her own row", alice, remove, &dcpb.KVRemoveRequest{Table: id, Key: []byte("moved")}, succeeds},
		{"a new row", alice, dcpb.KV_Txn_FullMethodName, kvTxnPut(shared, "txn"), succeeds},
		{"another's row", alice, dcpb.KV_Txn_FullMethodName, kvTxnPut(shared, "public"), refused},
		{"a false mode", alice, dcpb.KV_Txn_FullMethodName, kvTxnPut(f.private, "x"), refused},
		{"a new row", alice, dcpb.KV_Load_FullMethodName, kvLoad(shared, "load"), succeeds},
		{"a false mode", alice, dcpb.KV_Load_FullMethodName, kvLoad(f.private, "x"), refused},
	})
}

// batches checks that a refused member of a batch is left out, and does not fail the others.
func (f *workerTables) batches(t *testing.T) {
	f.batch(t, f.shared, "secret", "batched")
	root := &command.KVPut{Key: []byte("as-root"), Owner: &command.KVOwner{Mode: 0o644}}
	puts := &dcpb.KVPutsRequest{Puts: &command.KVPuts{Table: f.shared.ID, Puts: []*command.KVPut{root}}}
	made(f.call(t, f.alice, f.shared.Group, dcpb.KV_Puts_FullMethodName, puts))(t)
	if row, err := f.kv.Stat(f.on(t, f.bob), f.shared, "as-root"); !errors.Is(err, dc.NotFound) {
		t.Errorf("a put in root's name has left %v, %v", row, err)
	}
}

func (f *workerTables) batch(t *testing.T, table client.Descriptor, forbidden, allowed string) {
	t.Helper()
	owner := &command.KVOwner{Uid: f.alice.UID, Gid: f.alice.GID, Mode: 0o644}
	puts := &dcpb.KVPutsRequest{Puts: &command.KVPuts{Table: table.ID, Puts: []*command.KVPut{
		{Key: []byte(forbidden), Data: []byte("new"), Owner: owner},
		{Key: []byte(allowed), Data: []byte("new"), Owner: owner},
	}}}
	res := made(f.call(t, f.alice, table.Group, dcpb.KV_Puts_FullMethodName, puts))(t).(*command.KVResult)
	if res.Rows[0].Revision != 0 || res.Rows[1].Revision == 0 {
		t.Errorf("a batch of puts gives %v, want only %s written", res.Rows, allowed)
	}
	gets := &dcpb.KVGetsRequest{Table: table.ID, Keys: [][]byte{[]byte(forbidden), []byte(allowed)}, Values: true}
	got := made(f.call(t, f.alice, table.Group, dcpb.KV_Gets_FullMethodName, gets))(t).(*dcpb.KVGetsReply)
	if got.Rows[0].Row != nil || got.Rows[0].Value != nil || string(got.Rows[1].Value) != "new" {
		t.Errorf("a batch of gets gives %v, want only %s", got.Rows, allowed)
	}
	gets.Values, gets.ShortLease = false, &dcpb.ShortLeaseRequest{}
	got = made(f.call(t, f.alice, table.Group, dcpb.KV_Gets_FullMethodName, gets))(t).(*dcpb.KVGetsReply)
	if got.Rows[0].Value != nil {
		t.Errorf("a lookup with a short lease gives the value of %s", forbidden)
	}
	get := func(key string) *command.KVTxn {
		action := &command.KVAction{Key: []byte(key), Act: &command.KVAction_Get{Get: true}}
		return &command.KVTxn{Then: []*command.KVAction{action}}
	}
	for _, readOnly := range []bool{false, true} {
		txns := &dcpb.KVTxnsRequest{
			Table: table.ID, Txns: []*command.KVTxn{get(forbidden), get(allowed)}, ReadOnly: readOnly,
		}
		res := made(f.call(t, f.alice, table.Group, dcpb.KV_Txns_FullMethodName, txns))(t).(*command.KVResult)
		if !errors.Is(res.Txns[0].Refusal.Err(), dc.Denied) || string(res.Txns[1].Reads[0].Value) != "new" {
			t.Errorf("a batch of transactions gives %v, want only %s", res.Txns, allowed)
		}
	}
}

func (f *workerTables) wholeTables(t *testing.T) {
	spare := made(f.kv.CreateTable(f.on(t, f.alice), "kv-spare", 0o755))(t)
	for table, want := range map[uint64]rpcOutcome{f.shared.ID: refused, spare.ID: admitted} {
		split, settings := &dcpb.KVSplitRequest{Table: table, Key: []byte("m")}, &command.KVSetTable{Table: table}
		f.check(t, spare.Group, []rpcCase{
			{"", f.alice, dcpb.KV_Split_FullMethodName, split, want},
			{"", f.alice, dcpb.KV_Merge_FullMethodName, split, want},
			{
				"", f.alice, dcpb.KV_Move_FullMethodName, &dcpb.KVMoveRequest{Table: table, Target: uint64(spare.Group)},
				want,
			},
			{"", f.alice, dcpb.KV_SetHistory_FullMethodName, &dcpb.KVSetHistoryRequest{Table: table}, want},
			{"", f.alice, dcpb.KV_SetTable_FullMethodName, &dcpb.KVSetTableRequest{Table: table}, want},
			{"", f.alice, dcpb.KV_Configure_FullMethodName, &dcpb.KVConfigureRequest{Settings: settings}, want},
			{"", f.alice, dcpb.KV_Drop_FullMethodName, &dcpb.KVDropRequest{Table: table}, want},
		})
	}
}

func (f *workerTables) policy(t *testing.T) {
	f.deny(t, "deny user:alice read,write /dc/kv/kv-own/pay")
	alice, own, scan := f.alice, f.own, dcpb.KV_Scan_FullMethodName
	f.check(t, own.Group, []rpcCase{
		{"denied", alice, dcpb.KV_Get_FullMethodName, kvGet(own, "pay/x", true), refused},
		{"denied", alice, dcpb.KVLeases_Get_FullMethodName, kvGet(own, "pay/x", true), refused},
		{"denied to her job", f.job, dcpb.KV_Get_FullMethodName, kvGet(own, "pay/x", true), refused},
		{"stat", alice, dcpb.KV_Get_FullMethodName, kvGet(own, "pay/x", false), succeeds},
		{"denied", alice, dcpb.KV_List_FullMethodName, &dcpb.KVListRequest{Table: own.ID, Dir: []byte("pay")}, refused},
		{"over a denied directory", alice, scan, &dcpb.KVScanRequest{Table: own.ID}, refused},
		{"a part of its name", alice, scan, &dcpb.KVScanRequest{Table: own.ID, Prefix: []byte("pa")}, refused},
		{"beside it", alice, scan, &dcpb.KVScanRequest{Table: own.ID, Prefix: []byte("free/")}, succeeds},
		{"over a denied directory", alice, dcpb.KV_Search_FullMethodName, kvSearch(own, "alice"), refused},
		{"denied", alice, dcpb.KV_Hold_FullMethodName, &dcpb.KVHoldRequest{Table: own.ID, Key: []byte("pay")}, refused},
		{"denied", alice, dcpb.KV_Changes_FullMethodName, &dcpb.KVChangesRequest{Table: own.ID}, refused},
		{"denied", alice, dcpb.KV_Put_FullMethodName, kvPut(own, "pay/y"), refused},
		{"denied", alice, dcpb.KV_Txn_FullMethodName, kvTxnPut(own, "pay/y"), refused},
		{"denied", alice, dcpb.KV_Load_FullMethodName, kvLoad(own, "pay/y"), refused},
		{"beside it", alice, dcpb.KV_Load_FullMethodName, kvLoad(own, "free/y"), succeeds},
		{"out from under the rule", alice, dcpb.KV_Rename_FullMethodName, kvRename(own, "pay", "out", 0), refused},
		{"with denied rows", alice, dcpb.KV_Drop_FullMethodName, &dcpb.KVDropRequest{Table: own.ID}, refused},
	})
	f.batch(t, own, "pay/x", "free/x")
}
