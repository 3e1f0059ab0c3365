package lock

import (
	"bytes"
	"cmp"
	"errors"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// A batch of calls ends with the call that reaches one of these, or batchHistoryBytes.
const (
	batchKeyWork    = 8192
	batchReplyBytes = 2 * dc.MiB
)

// A keyRun executes the calls of one user to one key space. They must have passed command.KeyCall.Check.
type keyRun struct {
	r     storage.Reader
	s     *stage // nil in a view
	state *command.LockState
	dir   string
	who   dc.Principal
	d     *command.LockFile // of dir; nil until it is opened

	maxWork, maxReplyBytes int
	work, replyBytes       int // of the calls that have ended
	call                   keyCall
}

// keyCall is what a keyRun knows of the call under way.
type keyCall struct {
	began            uint64                          // the revision before it
	succeeded        map[*command.KeyTxnRequest]bool // of its transactions
	created          [][]byte                        // keys that a scan of the stage does not see
	work, replyBytes int
	partial          bool // a partial deletion is scanning
}

// A partEnd ends the scan of a partial deletion before a key.
type partEnd struct{ next []byte }

func (*partEnd) Error() string { return "the revision is full" }

func principalOfCalls(c *command.KeyCalls) dc.Principal {
	return dc.Principal{UID: c.Uid, GID: c.Gid, Groups: c.Groups}
}

// keys applies the first calls of c, and at least one, each as a command of its own would be.
func (s *stage) keys(c *command.KeyCalls) *command.LockResult {
	k := &keyRun{
		r: s, s: s, state: s.state, dir: c.Dir, who: principalOfCalls(c),
		maxWork: dc.MaxKeyWriteScan, maxReplyBytes: dc.MaxKeyWriteReplyBytes,
	}
	s.packer = &packer{row: make([]byte, 0, min(len(c.Calls)*dc.KiB/2, packBytes+dc.KiB))}
	res := &command.LockResult{Keys: make([]*command.KeyOutcome, 0, len(c.Calls))}
	var totals []byte
	full := s.state.HistoryBytes + batchHistoryBytes
	for _, call := range c.Calls {
		totals = command.Append(totals[:0], s.state)
		o := k.run(call)
		if o.Refusal == nil {
			s.commit()
		} else {
			s.state.Reset()
			decode(totals, s.state)
		}
		s.reset()
		res.Keys = append(res.Keys, o)
		if k.full() || s.state.HistoryBytes >= full || len(DeferredRanges(o.Response)) > 0 { // those can be large
			break
		}
	}
	s.packer.flush(s)
	return res
}

func newKeyView(r storage.Reader, c *command.KeyCalls) *keyRun {
	return &keyRun{
		r: Cached(r), state: Totals(r), dir: c.Dir, who: principalOfCalls(c),
		maxWork: dc.MaxKeyScan, maxReplyBytes: dc.MaxKeyReplyBytes,
	}
}

// ReadKeys answers the first calls of c, and at least one, from a view. A call that writes is dc.Invalid.
func ReadKeys(r storage.Reader, c *command.KeyCalls) []*command.KeyOutcome {
	k, outcomes := newKeyView(r, c), make([]*command.KeyOutcome, 0, len(c.Calls))
	for _, call := range c.Calls {
		if call.Writes() {
			err := dc.Errorf(dc.Invalid, opKeys, c.Dir, "a read-only request cannot change keys")
			call = &command.KeyCall{Refusal: command.NewRefusal(err)}
		}
		if outcomes = append(outcomes, k.run(call)); k.full() {
			break
		}
	}
	return outcomes
}

// DeferredRanges returns the ranges at a revision that a command has left unanswered, since it cannot read history.
func DeferredRanges(o *command.KeyResponseOp) (ranges []*command.KeyRangeResponse) {
	if o.GetResponseRange().GetDeferred() != nil {
		return append(ranges, o.ResponseRange)
	}
	for _, inner := range o.GetResponseTxn().GetResponses() {
		ranges = append(ranges, DeferredRanges(inner)...)
	}
	return ranges
}

// ReadDeferred answers such ranges of a call of c from a later view.
func ReadDeferred(r storage.Reader, c *command.KeyCalls, ranges []*command.KeyRangeResponse) error {
	k := newKeyView(r, c)
	k.call.began = k.state.Revision
	if err := k.open(); err != nil {
		return err
	}
	k.d.KeyFloor = 0 // the command has checked it; a later compaction has removed nothing
	for _, out := range ranges {
		got, err := k.rangeKeys(out.Deferred)
		if err != nil {
			return err
		}
		out.Kvs, out.More, out.Count, out.Deferred = got.Kvs, got.More, got.Count, nil
	}
	return nil
}

func (k *keyRun) full() bool { return k.work >= batchKeyWork || k.replyBytes >= batchReplyBytes }

func (k *keyRun) open() (err error) {
	if k.d == nil {
		if k.d, err = OpenKeySpace(k.r, k.who, k.dir, 0); err != nil {
			k.d = nil
		}
	}
	return err
}

func (k *keyRun) run(c *command.KeyCall) *command.KeyOutcome {
	if c.Refusal != nil {
		return &command.KeyOutcome{Refusal: c.Refusal}
	}
	k.call = keyCall{began: k.state.Revision}
	o, err := k.outcome(c)
	k.work, k.replyBytes = k.work+k.call.work, k.replyBytes+k.call.replyBytes
	if err != nil {
		return &command.KeyOutcome{Refusal: command.NewRefusal(err)}
	}
	return o
}

func (k *keyRun) outcome(c *command.KeyCall) (*command.KeyOutcome, error) {
	if c.Prepare {
		if err := k.s.prepare(k.dir); err != nil {
			return nil, err
		}
		return &command.KeyOutcome{}, nil
	}
	if err := k.open(); err != nil {
		return nil, err
	}
	if c.Op != nil {
		if err := k.chooseBranches(c.Op.RequestTxn); err != nil {
			return nil, err
		}
		response, err := k.do(c.Op)
		if txn := response.GetResponseTxn(); txn != nil {
			txn.Revision = k.revision()
		}
		return &command.KeyOutcome{Response: response}, err
	}
	if c.Compact != nil {
		if err := k.compact(*c.Compact); err != nil {
			return nil, err
		}
	}
	return &command.KeyOutcome{Status: &command.KeySpaceStatus{
		Revision: k.revision(), Floor: int64(KeyFloor(k.state, k.d)), Keys: int64(k.state.Keys),
		Bytes: int64(k.state.KeyBytes),
	}}, nil
}

func (k *keyRun) revision() int64 { return int64(k.state.Revision) }

func (k *keyRun) require(want dc.Right) error { return Require(opKeys, k.who, k.dir, k.d, want) }

// checkRevision refuses a revision that is below floor, or that the call under way began before.
func (k *keyRun) checkRevision(rev int64, floor uint64) error {
	switch {
	case rev < int64(floor):
		return dc.Errorf(dc.KeyCompacted, opKeys, k.dir, "revision %d is compacted; the oldest that can be read is %d",
			rev, KeyFloor(k.state, k.d))
	case rev > int64(k.call.began):
		return dc.Errorf(dc.KeyFutureRevision, opKeys, k.dir, "revision %d is in the future: the store is at %d",
			rev, k.call.began)
	}
	return nil
}

// compact raises the floor. As in etcd, that makes no revision, and the same floor cannot be set twice.
func (k *keyRun) compact(rev int64) error {
	lowest := k.d.KeyFloor + min(k.d.KeyFloor, 1)
	if err := cmp.Or(k.require(dc.MayWrite), k.checkRevision(rev, lowest)); err != nil {
		return err
	}
	k.d.KeyFloor = uint64(rev)
	k.s.store(k.dir, k.d)
	return nil
}

// chooseBranches evaluates the compares of t, which may be nil, and of the transactions in the branch that will run.
// As in etcd, all of them see the state before the request.
func (k *keyRun) chooseBranches(t *command.KeyTxnRequest) (err error) {
	if t == nil {
		return nil
	}
	holds := true
	for i := 0; holds && i < len(t.Compare); i++ {
		if holds, err = k.compare(t.Compare[i]); err != nil {
			return err
		}
	}
	if k.call.succeeded == nil {
		k.call.succeeded = map[*command.KeyTxnRequest]bool{}
	}
	k.call.succeeded[t] = holds
	for _, o := range k.branch(t) {
		if err := k.chooseBranches(o.RequestTxn); err != nil {
			return err
		}
	}
	return nil
}

func (k *keyRun) branch(t *command.KeyTxnRequest) []*command.KeyRequestOp {
	if k.call.succeeded[t] {
		return t.Success
	}
	return t.Failure
}

// compare tells whether c holds for all keys of its range. Without any, numbers are 0 and no value compares.
func (k *keyRun) compare(c *command.KeyCompare) (bool, error) {
	byValue := c.Target == command.KeyCompare_TARGET_VALUE
	holds, found := true, false
	err := k.each(c.Key, c.RangeEnd, 0, func(e *keyEntry) error {
		if found = true; holds {
			holds = compareKey(c, k.keyValue(e, byValue))
		}
		return nil
	})
	if !found {
		holds = !byValue && compareKey(c, &command.KeyValue{})
	}
	return holds, err
}

func compareKey(c *command.KeyCompare, kv *command.KeyValue) bool {
	var order int
	switch c.Target {
	case command.KeyCompare_TARGET_VERSION:
		order = cmp.Compare(kv.Version, c.Version)
	case command.KeyCompare_TARGET_CREATE:
		order = cmp.Compare(kv.CreateRevision, c.CreateRevision)
	case command.KeyCompare_TARGET_MOD:
		order = cmp.Compare(kv.ModRevision, c.ModRevision)
	case command.KeyCompare_TARGET_VALUE:
		order = bytes.Compare(kv.Value, c.Value)
	case command.KeyCompare_TARGET_LEASE:
		order = cmp.Compare(kv.Lease, c.Lease)
	}
	switch c.Result {
	case command.KeyCompare_RESULT_GREATER:
		return order > 0
	case command.KeyCompare_RESULT_LESS:
		return order < 0
	case command.KeyCompare_RESULT_NOT_EQUAL:
		return order != 0
	}
	return order == 0
}

func (k *keyRun) do(o *command.KeyRequestOp) (out *command.KeyResponseOp, err error) {
	out = &command.KeyResponseOp{}
	switch {
	case o.RequestRange != nil:
		out.ResponseRange, err = k.rangeKeys(o.RequestRange)
	case o.RequestPut != nil:
		out.ResponsePut, err = k.put(o.RequestPut)
	case o.RequestDeleteRange != nil:
		out.ResponseDeleteRange, err = k.deleteRange(o.RequestDeleteRange)
	case o.RequestTxn != nil:
		out.ResponseTxn = &command.KeyTxnResponse{Succeeded: k.call.succeeded[o.RequestTxn]}
		for _, inner := range k.branch(o.RequestTxn) {
			response, err := k.do(inner)
			if err != nil {
				return nil, err
			}
			out.ResponseTxn.Responses = append(out.ResponseTxn.Responses, response)
		}
	}
	return out, cmp.Or(err, k.checkCost(0))
}

func (k *keyRun) put(p *command.KeyPutRequest) (*command.KeyPutResponse, error) {
	s, path := k.s, KeyPath(k.dir, p.Key)
	f := s.file(path)
	if err := checkWrite(opKeys, k.who, path, k.d, f); err != nil {
		return nil, err
	}
	if p.PrevKv || p.IgnoreValue {
		if err := Require(opKeys, k.who, path, f, dc.MayRead); err != nil {
			return nil, err
		}
	}
	if f == nil && (p.IgnoreValue || p.IgnoreLease) {
		return nil, dc.Errorf(dc.KeyNotFound, opKeys, path, "there is no such key")
	}
	if p.Lease != 0 {
		if err := CheckLeaseUser(Lease(s, p.Lease), k.who.UID); err != nil {
			return nil, err
		}
	}
	if p.Lease != 0 && f != nil { // the end of the lease will remove it
		if err := k.who.CheckRemove(opKeys, "/dc/lock/"+path, Perm(k.d), Perm(f)); err != nil {
			return nil, err
		}
	}
	s.noteRead(path, f)
	out, before := &command.KeyPutResponse{}, s.noted[path]
	value, lease := p.Value, p.Lease
	if p.IgnoreValue {
		value = before.Value
	}
	if p.IgnoreLease {
		lease = before.Lease
	}
	if f == nil {
		f = newKey(k.d, k.who.UID, 0o600|k.d.Mode&0o044)
		k.call.created = append(k.call.created, p.Key)
	} else if p.PrevKv {
		out.PrevKv = k.replied(keyValue(p.Key, before))
	}
	k.call.work += 1 + len(before.GetValue())/dc.KiB
	_, err := s.writeKey(opKeys, path, f, value, lease)
	out.Revision = k.revision()
	return out, cmp.Or(err, s.keyChanges.check(opKeys))
}

// partKeys bounds one part of a large deletion. Locks and keep-alives wait while a part is applied.
const partKeys = 1000

// deleteRange leaves the keys of a range that the caller may not read. One key takes only what rm(1) takes.
func (k *keyRun) deleteRange(r *command.KeyDeleteRangeRequest) (*command.KeyDeleteRangeResponse, error) {
	if err := k.require(dc.MayWrite); err != nil {
		return nil, err
	}
	out := &command.KeyDeleteRangeResponse{}
	remove := func(e *keyEntry) error {
		path, f := KeyPath(k.dir, e.key), k.record(e)
		if r.MaxModRevision != 0 && int64(f.Version) > r.MaxModRevision {
			return nil
		}
		after := k.s.keyChanges
		after.add(path, f.Size)
		if r.Partial && (out.Deleted == partKeys || after.check(opKeys) != nil) {
			return &partEnd{e.key}
		}
		if err := k.who.CheckRemove(opKeys, "/dc/lock/"+path, Perm(k.d), Perm(f)); err != nil {
			return err
		}
		if k.s.noteRead(path, f); r.PrevKv {
			out.PrevKvs = append(out.PrevKvs, k.replied(keyValue(e.key, k.s.noted[path])))
		}
		k.s.drop(path, f)
		out.Deleted++
		return k.s.keyChanges.check(opKeys)
	}
	var err error
	if len(r.RangeEnd) > 0 || r.PrevKv {
		k.call.partial = r.Partial
		err = k.each(r.Key, r.RangeEnd, 0, remove)
		k.call.partial = false
	} else if f := k.s.file(KeyPath(k.dir, r.Key)); f != nil {
		k.call.work++
		err = remove(&keyEntry{key: r.Key, file: f})
	}
	if end, ok := errors.AsType[*partEnd](err); ok {
		out.Next, err = end.next, nil
	}
	out.Revision = k.revision()
	return out, err
}

// replied counts kv as a part of the response.
func (k *keyRun) replied(kv *command.KeyValue) *command.KeyValue {
	k.call.replyBytes += kv.SizeVT()
	return kv
}

// checkCost refuses a call that has read too much, or whose response is too large with so many more bytes.
func (k *keyRun) checkCost(moreBytes int) error {
	switch {
	case k.call.work > k.maxWork:
		return dc.Errorf(dc.TooLarge, opKeys, k.dir, "a request reads at most %d keys or KiB (MaxKeyScan), and %d if "+
			"it also writes (MaxKeyWriteScan); use smaller ranges", dc.MaxKeyScan, dc.MaxKeyWriteScan)
	case k.call.replyBytes+moreBytes > k.maxReplyBytes:
		return dc.Errorf(dc.TooLarge, opKeys, k.dir, "a response has at most %d MiB (MaxKeyReplyBytes), and %d MiB if "+
			"the request also writes (MaxKeyWriteReplyBytes); read in pages, with a limit",
			dc.MaxKeyReplyBytes/dc.MiB, dc.MaxKeyWriteReplyBytes/dc.MiB)
	}
	return nil
}
