package lock

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

const testKeys = "etcd"

// A keyShard is a real shard, since history lies in segments, with a key space at revision 1.
type keyShard struct {
	t   *testing.T
	run *storagetest.Run
}

func newKeyShard(t *testing.T) keyShard {
	s := keyShard{t, storagetest.New(New())}
	if err := s.prepare(testKeys); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s keyShard) try(op any) (*command.LockResult, error) {
	res := &command.LockResult{}
	body, err := s.run.Apply(encode(Command(op)))
	decode(body, res)
	return res, err
}

func (s keyShard) apply(op any) *command.LockResult {
	s.t.Helper()
	res, err := s.try(op)
	if err != nil {
		s.t.Fatalf("%T: %v", op, err)
	}
	return res
}

func (s keyShard) view(fn func(storage.Reader)) {
	if err := s.run.View(func(r storage.Reader) error { fn(r); return nil }); err != nil {
		s.t.Fatal(err)
	}
}

func (s keyShard) prepare(dir string) error {
	return s.apply(&command.KeyCalls{Dir: dir, Calls: []*command.KeyCall{{Prepare: true}}}).Keys[0].Refusal.Err()
}

// calls runs calls as the service does.
func (s keyShard) calls(uid uint32, calls ...*command.KeyCall) (out []*command.KeyOutcome) {
	c := &command.KeyCalls{Dir: testKeys, Uid: uid, Gid: uid, Calls: calls}
	if !slices.ContainsFunc(calls, (*command.KeyCall).Writes) {
		s.view(func(r storage.Reader) { out = ReadKeys(r, c) })
		return out
	}
	out = s.apply(c).Keys
	s.view(func(r storage.Reader) {
		for _, o := range out {
			if ranges := DeferredRanges(o.Response); ranges != nil {
				if err := ReadDeferred(r, c, ranges); err != nil {
					s.t.Fatal(err)
				}
			}
		}
	})
	return out
}

func (s keyShard) must(uid uint32, op *command.KeyRequestOp) *command.KeyResponseOp {
	s.t.Helper()
	o := s.calls(uid, &command.KeyCall{Op: op})[0]
	if o.Refusal != nil {
		s.t.Fatal(o.Refusal.Err())
	}
	return o.Response
}

func (s keyShard) refuses(kind dc.Kind, uid uint32, op *command.KeyRequestOp) {
	s.t.Helper()
	if err := s.calls(uid, &command.KeyCall{Op: op})[0].Refusal.Err(); !errors.Is(err, kind) {
		s.t.Fatalf("got %v, want %v", err, kind)
	}
}

func (s keyShard) chmod(path string, mode uint32) {
	s.apply(&command.LockSetAttr{Path: path, Mode: &mode})
}

// checkNothingIsLeft sweeps all history of a key space without keys.
func (s keyShard) checkNothingIsLeft() {
	through := s.apply(&command.LockAdvance{}).Revision
	for s.apply(&command.LockCompact{Through: through}).More {
	}
	s.view(func(r storage.Reader) {
		for _, row := range []byte{rowKey, rowGone, rowPast, rowHistory, rowPart} {
			if hasRows(r, []byte{row}) {
				s.t.Errorf("rows of kind %c are left", row)
			}
		}
		if st := Totals(r); st.Keys+st.KeyBytes+st.Bytes+st.HistoryBytes != 0 || st.Files > 2 {
			s.t.Errorf("the totals are %v", st)
		}
	})
}

func putOp(key, value string) *command.KeyRequestOp {
	return &command.KeyRequestOp{RequestPut: &command.KeyPutRequest{Key: []byte(key), Value: []byte(value)}}
}

func deleteOp(key, end string) *command.KeyRequestOp {
	return &command.KeyRequestOp{
		RequestDeleteRange: &command.KeyDeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)},
	}
}

func rangeOp(key, end string, rev int64) *command.KeyRequestOp {
	return &command.KeyRequestOp{
		RequestRange: &command.KeyRangeRequest{Key: []byte(key), RangeEnd: []byte(end), Revision: rev},
	}
}

func txnOf(ops ...*command.KeyRequestOp) *command.KeyRequestOp {
	return &command.KeyRequestOp{RequestTxn: &command.KeyTxnRequest{Success: ops}}
}

func TestKeysObeyModes(t *testing.T) {
	const alice, bob = 1001, 1002
	s := newKeyShard(t)
	s.apply(&command.LockPut{Path: "etcd/a", Mode: 0o644})
	s.must(bob, putOp("a", "by anybody"))
	before := s.must(alice, putOp("b", "secret")).ResponsePut.Revision
	s.chmod("etcd/b", 0o600)

	compare := func(end string) *command.KeyRequestOp {
		return &command.KeyRequestOp{RequestTxn: &command.KeyTxnRequest{
			Compare: []*command.KeyCompare{{Key: []byte("b"), RangeEnd: []byte(end)}},
		}}
	}
	deleteWithValue := deleteOp("b", "")
	deleteWithValue.RequestDeleteRange.PrevKv = true
	for _, op := range []*command.KeyRequestOp{
		rangeOp("b", "", 0), rangeOp("b", "", before), putOp("b", ""), compare(""), deleteWithValue,
	} {
		s.refuses(dc.Denied, bob, op)
	}
	if !s.must(bob, compare("c")).ResponseTxn.Succeeded || s.must(alice, compare("c")).ResponseTxn.Succeeded {
		t.Error("a range is not compared over just the readable keys")
	}
	if n := s.must(bob, deleteOp("b", "c")).ResponseDeleteRange.Deleted; n != 0 {
		t.Errorf("%d unreadable keys were deleted by a range", n)
	}
	seesOnlyA := func(rev int64) {
		t.Helper()
		if r := s.must(bob, rangeOp("a", "z", rev)).ResponseRange; r.Count != 1 || len(r.Kvs) != 1 {
			t.Errorf("at revision %d bob sees %v", rev, r)
		}
	}
	seesOnlyA(0)
	seesOnlyA(before)
	s.must(alice, deleteOp("b", ""))
	seesOnlyA(before)
	s.must(bob, putOp("b", "a new key does not undo the chmod"))
	seesOnlyA(before)

	s.chmod(testKeys, 0o1777)
	s.must(alice, putOp("c", ""))
	s.refuses(dc.Denied, bob, putOp("c", ""))
	s.refuses(dc.Denied, bob, deleteOp("a", "z"))
	s.chmod(testKeys, 0o711)
	s.must(bob, rangeOp("a", "", 0))
	s.refuses(dc.Denied, bob, rangeOp("a", "z", 0))
	s.refuses(dc.Denied, bob, putOp("new", ""))
	if o := s.calls(bob, &command.KeyCall{Compact: &before})[0]; !errors.Is(o.Refusal.Err(), dc.Denied) {
		t.Errorf("a compaction without the right to write gives %v", o)
	}
	s.chmod(testKeys, 0o700)
	s.refuses(dc.Denied, bob, rangeOp("a", "", 0))
}

func TestKeySpaceRefusesWhatCannotBeAKey(t *testing.T) {
	s := newKeyShard(t)
	s.must(0, putOp(strings.Repeat("/", dc.MaxKeySpaceKeyBytes), ""))
	s.view(func(r storage.Reader) {
		if n := len(List(r, testKeys, "", 9)) + len(ListAt(r, testKeys, "", 9, 2)); n != 0 {
			t.Error("a key that is too long for a name is listed")
		}
	})
	s.apply(&command.LockPut{Path: "file"})
	for i, c := range []struct {
		kind dc.Kind
		op   any
	}{
		{dc.NotEmpty, &command.LockRemove{Path: testKeys, Dir: true}},
		{dc.NotOwner, &command.LockCreate{Path: "etcd/d", Dir: true}},
		{dc.Invalid, &command.LockCreate{Path: "etcd/a%2fb"}},
		{dc.Invalid, &command.LockPut{Path: "etcd/%41"}},
		{dc.Invalid, &command.LockPut{Path: "etcd/100%"}},
		{dc.Invalid, &command.LockSetAttr{Path: testKeys, Ephemeral: new(true)}},
		{dc.CrossDevice, &command.LockRename{From: "file", To: "etcd/file"}},
		{dc.Busy, &command.LockRename{From: testKeys, To: "moved"}},
		{dc.TooLarge, &command.LockPut{Path: "etcd/a", Value: make([]byte, dc.MaxKeySpaceValueBytes+1)}},
	} {
		if _, err := s.try(c.op); !errors.Is(err, c.kind) {
			t.Errorf("change %d gives %v, want %v", i, err, c.kind)
		}
	}
}

func TestPrepareLeavesOtherFilesAlone(t *testing.T) {
	s := newKeyShard(t)
	s.apply(&command.LockCreate{Path: "theirs", Dir: true, Uid: 7})
	s.apply(&command.LockCreate{Path: "old", Dir: true, Mode: 0o750})
	s.apply(&command.LockPut{Path: "old/100%"})
	for dir, kind := range map[string]dc.Kind{"theirs": dc.Exists, "old": dc.NotEmpty, "old/100%": dc.Exists} {
		if err := s.prepare(dir); !errors.Is(err, kind) {
			t.Errorf("preparing %s gives %v, want %v", dir, err, kind)
		}
		o := s.apply(&command.KeyCalls{Dir: dir, Calls: []*command.KeyCall{{Op: putOp("a", "")}}}).Keys[0]
		if !errors.Is(o.Refusal.Err(), dc.KeyNoKeySpace) {
			t.Errorf("a put into %s gives %v", dir, o)
		}
	}
	s.apply(&command.LockRemove{Path: "old/100%"})
	if err := errors.Join(s.prepare("old"), s.prepare("old")); err != nil {
		t.Fatal(err)
	}
	s.view(func(r storage.Reader) {
		if d := Stat(r, "old"); !d.KeySpace || d.Mode != 0o750 {
			t.Errorf("the directory is %v", d)
		}
	})

	rev := s.must(0, putOp("a", "")).ResponsePut.Revision
	s.must(0, deleteOp("a", ""))
	s.apply(&command.LockRemove{Path: testKeys, Dir: true})
	if err := s.prepare(testKeys); err != nil {
		t.Fatal(err)
	}
	s.refuses(dc.KeyCompacted, 0, rangeOp("a", "", rev))
}

func TestLargestValuesKeepTheirHistory(t *testing.T) {
	s, large := newKeyShard(t), strings.Repeat("x", dc.MaxKeySpaceValueBytes)
	s.must(0, putOp("a", large))
	s.must(0, putOp("b", large))
	rev := s.must(0, putOp("c", large)).ResponsePut.Revision
	s.must(0, putOp("a", large))
	s.apply(&command.LockBatch{Changes: []*command.LockChange{
		{Put: &command.LockPut{Path: "etcd/d", Value: make([]byte, filedBytes)}}, {Put: &command.LockPut{Path: "etcd/b"}},
	}})
	s.must(0, putOp("b", large))
	s.refuses(dc.TooLarge, 0, putOp("a", large+"x"))
	s.refuses(dc.TooLarge, 0, deleteOp("a", "z"))
	s.refuses(dc.TooLarge, 0, txnOf(putOp("e", ""), rangeOp("a", "z", 0), rangeOp("a", "z", 0)))
	s.refuses(dc.TooLarge, 0, txnOf(slices.Repeat([]*command.KeyRequestOp{rangeOp("a", "z", 0)}, 11)...))
	s.must(0, deleteOp("a", "c"))
	s.must(0, deleteOp("c", "z"))
	kvs := s.must(0, rangeOp("a", "z", rev)).ResponseRange.Kvs
	if len(kvs) != 3 || slices.ContainsFunc(kvs, func(kv *command.KeyValue) bool { return string(kv.Value) != large }) {
		t.Errorf("%d keys at revision %d, or other values", len(kvs), rev)
	}
	s.checkNothingIsLeft()
}

func TestADeletionIsRefusedRatherThanSplit(t *testing.T) {
	s := newKeyShard(t)
	var puts []*command.KeyRequestOp
	for i := range dc.MaxKeyChanges + 1 {
		puts = append(puts, putOp(fmt.Sprintf("k%05d", i), "v"))
	}
	var rev int64
	for ops := range slices.Chunk(puts, dc.MaxKeyTxnOps) {
		rev = s.must(1, txnOf(ops...)).ResponseTxn.Revision
	}
	s.refuses(dc.TooLarge, 1, deleteOp("k", "l"))
	s.refuses(dc.TooLarge, 1, txnOf(putOp("a", ""), rangeOp("k", "l", 0), rangeOp("k", "l", 0)))
	if d := s.must(1, deleteOp("k00001", "l")).ResponseDeleteRange; d.Deleted != dc.MaxKeyChanges || d.Revision != rev+1 {
		t.Errorf("after revision %d the deletion gives %v", rev, d)
	}
	if n := len(s.must(1, rangeOp("k", "l", rev)).ResponseRange.Kvs); n != len(puts) {
		t.Errorf("%d keys before the deletion", n)
	}
}

func TestAFullKeySpaceCanShrink(t *testing.T) {
	s := newKeyShard(t)
	s.must(0, putOp("a", "12"))
	s.run.Edit(func(tx storage.Tx) {
		st := Totals(tx)
		st.KeyBytes = dc.MaxKeySpaceBytes
		tx.Set(stateKey, encode(st))
	})
	s.refuses(dc.NoSpace, 0, putOp("b", ""))
	s.refuses(dc.NoSpace, 0, putOp("a", "123"))
	s.must(0, putOp("a", "1"))
	s.must(0, putOp("b", ""))
	s.apply(&command.LockPut{Path: "other", Value: []byte("not a key")})
}
