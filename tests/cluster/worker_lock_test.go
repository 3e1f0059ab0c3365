package cluster

import (
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func init() {
	rows := map[string]workerAccess{}
	everyMethod(rows, asUser, "dc.v1.Lock", "Stat", "Stats", "List", "Create", "Put", "Remove", "Rename", "SetAttr",
		"Batch", "Replace", "Txn", "Txns", "Keys", "Acquire", "Await", "Watch", "Holds", "Sessions", "Totals")
	everyMethod(rows, asNode, "dc.v1.Lock", "Generation", "OpenSession", "KeepAlive", "EndSession", "Release")
	everyMethod(rows, closed, "dc.v1.Lock", "Compact", "Settings")
	everyMethod(rows, closed, "dc.v1.Lock", "LeaseGrant", "LeaseRevoke", "LeaseRenew", "LeaseTimeToLive", "LeaseList",
		"KeyEvents", "KeyFeed")
	workerSuites["lock"] = workerSuite{rows: rows, run: func(t *testing.T, w *workerWorld) {
		f := newWorkerLocks(t, w)
		f.files(t)
		f.locks(t)
		f.rowLocks(t)
		f.policy(t)
		f.keys(t)
		f.sessions(t)
	}}
}

// workerLocks has Bob's sticky directory lk, and a session of the worker.
type workerLocks struct {
	*workerWorld
	group   dc.GroupID
	session uint64
}

func newWorkerLocks(t *testing.T, w *workerWorld) *workerLocks {
	f := &workerLocks{workerWorld: w, group: made(w.c.Client(1).Group(client.LockGroup))(t)}
	l, bob := client.NewLock(w.c.Client(1)), w.on(t, w.bob)
	defer l.Close(t.Context())
	made(l.Mkdir(bob, "lk", 0o1777))(t)
	made(l.Mkdir(bob, "lk/closed", 0o700))(t)
	made(l.Mkdir(bob, "lk/listed", 0o755))(t)
	for path, mode := range map[string]uint32{
		"lk/public": 0o644, "lk/secret": 0o600, "lk/closed/x": 0o666,
		"lk/pay": 0o666,
	} {
		made(l.Put(bob, path, client.LockPut{Value: []byte("bob"), Mode: mode}))(t)
	}
	f.session = f.open(t, w.daemon)
	return f
}

func (f *workerLocks) open(t *testing.T, as dc.Principal) uint64 {
	ask := &dcpb.LockGenerationRequest{Node: uint64(as.Node)}
	last := made(f.call(t, as, f.group, dcpb.Lock_Generation_FullMethodName, ask))(t).(*dcpb.LockGenerationReply)
	open := &dcpb.LockOpenSessionRequest{
		Node: uint64(as.Node), Generation: last.Generation + 1, TtlMs: uint32(dc.MaxSessionTTL.Milliseconds()),
	}
	return made(f.call(t, as, f.group, dcpb.Lock_OpenSession_FullMethodName,
		open))(t).(*dcpb.LockOpenSessionReply).Session
}

func (f *workerLocks) acquire(path, rowKey string) *dcpb.LockAcquireRequest {
	return &dcpb.LockAcquireRequest{Path: path, Session: f.session, Owner: 1, RowKey: []byte(rowKey)}
}

func lockTxn(kind dcpb.LockTxnOperation_Kind, path string) *dcpb.LockTxnRequest {
	return &dcpb.LockTxnRequest{Then: []*dcpb.LockTxnOperation{{Kind: kind, Path: path}}}
}

func (f *workerLocks) files(t *testing.T) {
	const stat, put, rename = dcpb.Lock_Stat_FullMethodName, dcpb.Lock_Put_FullMethodName, dcpb.Lock_Rename_FullMethodName
	const create, setAttr = dcpb.Lock_Create_FullMethodName, dcpb.Lock_SetAttr_FullMethodName
	alice, read := f.alice, dcpb.LockTxnOperation_KIND_READ
	f.check(t, f.group, []rpcCase{
		{"public", alice, stat, &dcpb.LockStatRequest{Path: "lk/public", Value: true}, succeeds},
		{"without the value", alice, stat, &dcpb.LockStatRequest{Path: "lk/secret"}, succeeds},
		{"private", alice, stat, &dcpb.LockStatRequest{Path: "lk/secret", Value: true}, refused},
		{"below a closed directory", f.job, stat, &dcpb.LockStatRequest{Path: "lk/closed/x", Stale: true}, refused},
		{"public", alice, dcpb.Lock_List_FullMethodName, &dcpb.LockListRequest{Path: "lk"}, succeeds},
		{"closed", alice, dcpb.Lock_List_FullMethodName, &dcpb.LockListRequest{Path: "lk/closed"}, refused},
		{"public", alice, dcpb.Lock_Watch_FullMethodName, &dcpb.LockWatchRequest{Path: "lk"}, succeeds},
		{"closed", alice, dcpb.Lock_Watch_FullMethodName, &dcpb.LockWatchRequest{Path: "lk/closed"}, refused},
		{"public", alice, dcpb.Lock_Txn_FullMethodName, lockTxn(read, "lk/public"), succeeds},
		{"private", alice, dcpb.Lock_Txn_FullMethodName, lockTxn(read, "lk/secret"), refused},
		{"", alice, dcpb.Lock_Totals_FullMethodName, nil, succeeds},
		{"new", alice, create, &dcpb.LockCreateRequest{Path: "lk/mine", Mode: 0o444}, succeeds},
		{"in another's directory", alice, create, &dcpb.LockCreateRequest{Path: "lk/listed/x"}, refused},
		{"her own read-only file", alice, put, &dcpb.LockPutRequest{Path: "lk/mine"}, succeeds},
		{"another's file", alice, put, &dcpb.LockPutRequest{Path: "lk/public"}, refused},
		{"below a closed directory", alice, put, &dcpb.LockPutRequest{Path: "lk/closed/x"}, refused},
		{
			"another's file", alice, dcpb.Lock_Replace_FullMethodName,
			&dcpb.LockReplaceRequest{Path: "lk/public", Replacement: 1}, refused,
		},
		{"chmod", alice, setAttr, &dcpb.LockSetAttrRequest{Path: "lk/mine", Mode: new(uint32(0o600))}, succeeds},
		{"chown", alice, setAttr, &dcpb.LockSetAttrRequest{Path: "lk/mine", Uid: new(uint32(0))}, refused},
		{"another's mode", alice, setAttr, &dcpb.LockSetAttrRequest{Path: "lk/pay", Mode: new(uint32(0))}, refused},
		{"another's file away", alice, rename, &dcpb.LockRenameRequest{From: "lk/secret", To: "lk/taken"}, refused},
		{"over another's file", alice, rename, &dcpb.LockRenameRequest{From: "lk/mine", To: "lk/pay"}, refused},
		{"her own file", alice, rename, &dcpb.LockRenameRequest{From: "lk/mine", To: "lk/moved"}, succeeds},
		{"another's file", alice, dcpb.Lock_Remove_FullMethodName, &dcpb.LockRemoveRequest{Path: "lk/pay"}, refused},
		{"her own file", alice, dcpb.Lock_Remove_FullMethodName, &dcpb.LockRemoveRequest{Path: "lk/moved"}, succeeds},
	})
	f.batch(t, "lk/secret")
}

// batch checks that only the changes and reads of a forbidden file are left out of a batch.
func (f *workerLocks) batch(t *testing.T, forbidden string) {
	t.Helper()
	put := func(path string, uid uint32) *command.LockChange {
		return &command.LockChange{Put: &command.LockPut{
			Path: path, Value: []byte("new"), Uid: uid, Gid: f.alice.GID,
			Mode: 0o644,
		}}
	}
	acquire := func(path string) *command.LockChange {
		return &command.LockChange{Acquire: &command.LockAcquire{
			Path: path, Session: f.session,
			Node: uint64(f.alice.Node),
		}}
	}
	batch := &dcpb.LockBatchRequest{Batch: &command.LockBatch{Changes: []*command.LockChange{
		put("lk/batched", f.alice.UID), put(forbidden, f.alice.UID), put("lk/as-root", 0),
		acquire(forbidden), acquire(dc.RowLock(1, "key", true)),
	}}}
	res := made(f.call(t, f.alice, f.group, dcpb.Lock_Batch_FullMethodName, batch))(t).(*command.LockResult)
	for i, o := range res.Outcomes {
		if o.Done != (i == 0) {
			t.Errorf("change %d of a batch: %v", i, o)
		}
	}
	stats := &dcpb.LockStatsRequest{Paths: [][]byte{[]byte(forbidden), []byte("lk/batched")}, Values: true}
	got := made(f.call(t, f.alice, f.group, dcpb.Lock_Stats_FullMethodName, stats))(t).(*dcpb.LockStatsReply)
	if got.Files[0].File != nil || string(got.Files[1].File.GetValue()) != "new" {
		t.Errorf("a batch of reads gives %v", got.Files)
	}
	stats.Values, stats.ShortLease = false, &dcpb.ShortLeaseRequest{}
	got = made(f.call(t, f.alice, f.group, dcpb.Lock_Stats_FullMethodName, stats))(t).(*dcpb.LockStatsReply)
	if got.Files[0].File.GetValue() != nil {
		t.Errorf("a lookup with a short lease gives the value of %s", forbidden)
	}
	for _, readOnly := range []bool{false, true} {
		const read = dcpb.LockTxnOperation_KIND_READ
		txns := &dcpb.LockTxnsRequest{
			Txns: []*dcpb.LockTxnRequest{lockTxn(read, forbidden), lockTxn(read, "lk/batched")}, ReadOnly: readOnly,
		}
		got := made(f.call(t, f.alice, f.group, dcpb.Lock_Txns_FullMethodName, txns))(t).(*dcpb.LockTxnsReply).Txns
		if dc.Kind(got[0].Refusal.GetKind()) != dc.Denied || string(got[1].Reads[0].Value) != "new" {
			t.Errorf("a batch of transactions gives %v", got)
		}
	}
}

func (f *workerLocks) locks(t *testing.T) {
	const acquire, holds = dcpb.Lock_Acquire_FullMethodName, dcpb.Lock_Holds_FullMethodName
	f.check(t, f.group, []rpcCase{
		{"a readable file", f.alice, acquire, f.acquire("lk/public", ""), succeeds},
		{"a private file", f.alice, acquire, f.acquire("lk/secret", ""), refused},
		{"a name that she cannot make", f.alice, acquire, f.acquire("lk/listed/later", ""), refused},
		{
			"her own", f.alice, dcpb.Lock_Await_FullMethodName,
			&dcpb.LockAwaitRequest{Path: "lk/public", Session: f.session, Owner: 1}, succeeds,
		},
		{"all", f.alice, holds, nil, succeeds},
		{"of a private file", f.alice, holds, &dcpb.LockHoldsRequest{Path: "lk/secret"}, refused},
		{"", f.alice, dcpb.Lock_Sessions_FullMethodName, nil, succeeds},
	})
}

func (f *workerLocks) rowLocks(t *testing.T) {
	kv, bob := client.NewKV(f.c.Client(1), client.NewMeta(f.c.Client(1))), f.on(t, f.bob)
	table := made(kv.CreateTable(bob, "lock-rows", 0o755))(t)
	made(kv.Put(bob, table, "d/public", client.KVPut{Mode: 0o644}))(t)
	made(kv.Put(bob, table, "d/secret", client.KVPut{Mode: 0o600}))(t)
	const acquire = dcpb.Lock_Acquire_FullMethodName
	public, secret := dc.RowLock(table.ID, "d/public", true), dc.RowLock(table.ID, "d/secret", true)
	f.check(t, f.group, []rpcCase{
		{"a readable row", f.alice, acquire, f.acquire(public, "d/public"), succeeds},
		{"a private row", f.alice, acquire, f.acquire(secret, "d/secret"), refused},
		{"under the key of another row", f.alice, acquire, f.acquire(secret, "d/public"), refused},
		{"without a key", f.alice, acquire, f.acquire(secret, ""), refused},
	})
}

func (f *workerLocks) policy(t *testing.T) {
	f.deny(t, "deny user:alice read,write /dc/lock/lk/pay")
	alice, txn := f.alice, dcpb.Lock_Txn_FullMethodName
	f.check(t, f.group, []rpcCase{
		{"denied", alice, dcpb.Lock_Stat_FullMethodName, &dcpb.LockStatRequest{Path: "lk/pay", Value: true}, refused},
		{"denied", alice, dcpb.Lock_Put_FullMethodName, &dcpb.LockPutRequest{Path: "lk/pay"}, refused},
		{"denied", alice, dcpb.Lock_Acquire_FullMethodName, f.acquire("lk/pay", ""), refused},
		{"denied", alice, txn, lockTxn(dcpb.LockTxnOperation_KIND_READ, "lk/pay"), refused},
		{"a list with its value", alice, txn, lockTxn(dcpb.LockTxnOperation_KIND_LIST, "lk"), refused},
		{"above it", alice, dcpb.Lock_Watch_FullMethodName, &dcpb.LockWatchRequest{Path: "lk"}, refused},
	})
	f.batch(t, "lk/pay")
}

// keys checks the modes and the policy for each call of a batch.
func (f *workerLocks) keys(t *testing.T) {
	l := client.NewLock(f.c.Client(1))
	defer l.Close(t.Context())
	if err := l.KeySpace("keys").Prepare(f.on(t, dc.System(1))); err != nil {
		t.Fatal(err)
	}
	for name, mode := range map[string]uint32{"public": 0o644, "secret": 0o600, "a%2Fpay": 0o644} {
		made(l.Put(f.on(t, f.bob), "keys/"+name, client.LockPut{Mode: mode}))(t)
	}
	f.deny(t, "deny user:alice read,write /dc/lock/keys/a%2Fpay")
	get := func(key, end string) *command.KeyCall {
		r := &command.KeyRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
		return &command.KeyCall{Op: &command.KeyRequestOp{RequestRange: r}}
	}
	put := &command.KeyRequestOp{RequestPut: &command.KeyPutRequest{Key: []byte("a/pay")}}
	compare := &command.KeyTxnRequest{Compare: []*command.KeyCompare{{Key: []byte("a/pay")}}}
	calls := []*command.KeyCall{
		get("public", ""), get("secret", ""), get("a/pay", ""), get("a", "z"),
		{Op: put},
		{Op: &command.KeyRequestOp{RequestTxn: compare}},
		{Compact: new(int64(1))},
		{Prepare: true},
	}
	for _, readOnly := range []bool{false, true} {
		request := &dcpb.LockKeysRequest{Dir: "keys", Calls: calls, ReadOnly: readOnly}
		got := made(f.call(t, f.alice, f.group, dcpb.Lock_Keys_FullMethodName, request))(t).(*dcpb.LockKeysReply)
		for i := range calls {
			o := got.Outcomes[i]
			if i == 0 && o.Refusal != nil || i > 0 && dc.Kind(o.Refusal.GetKind()) != dc.Denied {
				t.Errorf("call %d to a key space gives %v", i, o)
			}
		}
	}
}

func (f *workerLocks) sessions(t *testing.T) {
	release := &dcpb.LockReleaseRequest{Path: "lk/public", Session: f.session, Owner: 1}
	keep, end := &dcpb.LockKeepAliveRequest{Session: f.session}, &dcpb.LockEndSessionRequest{Session: f.session}
	f.check(t, f.group, []rpcCase{
		{"another node's", f.idle, dcpb.Lock_Generation_FullMethodName, &dcpb.LockGenerationRequest{Node: 1}, refused},
		{
			"another node's", f.idle, dcpb.Lock_OpenSession_FullMethodName, &dcpb.LockOpenSessionRequest{Node: 1},
			refused,
		},
		{"another node's", f.idle, dcpb.Lock_KeepAlive_FullMethodName, keep, refused},
		{"another node's", f.idle, dcpb.Lock_Release_FullMethodName, release, refused},
		{"another node's", f.idle, dcpb.Lock_EndSession_FullMethodName, end, refused},
		{"its own", f.daemon, dcpb.Lock_KeepAlive_FullMethodName, keep, succeeds},
		{"its own", f.daemon, dcpb.Lock_Release_FullMethodName, release, succeeds},
		{"its own", f.daemon, dcpb.Lock_EndSession_FullMethodName, end, succeeds},
	})
}
