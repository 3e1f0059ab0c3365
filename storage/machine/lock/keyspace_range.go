package lock

import (
	"bytes"
	"cmp"
	"math"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// A keyEntry is a key that existed at the revision that is read. Its record and value are read only if they are needed.
type keyEntry struct {
	key  []byte
	rev  uint64            // 0: the present
	file *command.LockFile // nil: not read yet
	past bool              // file is from history, and has its value
}

// record returns the record of e.
func (k *keyRun) record(e *keyEntry) *command.LockFile {
	if e.file == nil {
		k.load(e)
	}
	return e.file
}

// load reads the record of e. It stays nil if there was no such key.
func (k *keyRun) load(e *keyEntry) {
	path := KeyPath(k.dir, e.key)
	if e.file = Stat(k.r, path); e.rev != 0 && (e.file == nil || e.file.Version > e.rev) {
		e.file, e.past = At(k.r, path, dc.Revision(e.rev)), true
		k.call.work += chainPuts + len(e.file.GetValue())/dc.KiB
	}
	if e.file.GetWrites() == 0 {
		e.file = nil
	}
}

func (k *keyRun) keyValue(e *keyEntry, withValue bool) *command.KeyValue {
	kv := keyValue(e.key, k.record(e))
	if !withValue {
		kv.Value = nil
	} else if !e.past {
		kv.Value = Value(k.r, KeyPath(k.dir, e.key))
		k.call.work += len(kv.Value) / dc.KiB
	}
	return kv
}

// checkRead refuses a key that the caller may not read. An earlier value takes the modes of its own time, the last ones
// of the same file, and those of today's key, as it does at the mount.
func (k *keyRun) checkRead(e *keyEntry) error {
	if k.who.UID == 0 {
		return nil
	}
	path := KeyPath(k.dir, e.key)
	if err := Require(opKeys, k.who, path, e.file, dc.MayRead); err != nil || !e.past {
		return err
	}
	_, last := new(Follower).Follow(k.r, path, e.file, e.rev)
	return cmp.Or(
		Require(opKeys, k.who, path, last, dc.MayRead), Require(opKeys, k.who, path, Last(k.r, path), dc.MayRead))
}

// checkDirs refuses a caller who lacks a right to the key space today, or lacked it at rev.
func (k *keyRun) checkDirs(rev uint64, want dc.Right) error {
	if err := k.require(want); err != nil || rev == 0 || k.who.UID == 0 {
		return err
	}
	for dir := range Parents(k.dir) {
		if err := Require(opKeys, k.who, dir, At(k.r, dir, dc.Revision(rev)), dc.MaySearch); err != nil {
			return err
		}
	}
	return Require(opKeys, k.who, k.dir, At(k.r, k.dir, dc.Revision(rev)), want)
}

// each visits the keys of a range in order, as they were at rev or, for 0, as they are. It leaves out those that the
// caller may not read. If the range is one such key, that is an error.
func (k *keyRun) each(key, end []byte, rev uint64, visit func(*keyEntry) error) error {
	if len(end) > 0 {
		return k.scan(key, end, rev, visit)
	}
	k.call.work++
	if err := cmp.Or(k.checkCost(0), k.checkDirs(rev, dc.MaySearch)); err != nil {
		return err
	}
	e := &keyEntry{key: key, rev: rev}
	if k.load(e); e.file == nil {
		return nil
	}
	if err := k.checkRead(e); err != nil {
		return err
	}
	return visit(e)
}

func (k *keyRun) scan(key, end []byte, rev uint64, visit func(*keyEntry) error) error {
	if err := k.checkDirs(rev, dc.MaySearch|dc.MayRead); err != nil || !command.KeyInRange(key, key, end) {
		return err
	}
	if k.s != nil {
		k.call.work += int(k.s.keyChanges.keys) // the scan passes over the rows that this call has deleted
	}
	others, err := k.unindexed(key, end, rev)
	if err == nil {
		err = k.checkCost(0)
	}
	if err != nil {
		return err
	}
	// listed is the key's row of the index, if it has one.
	consider := func(key []byte, listed *command.LockFile) error {
		if k.call.partial && k.call.work >= dc.MaxKeyChanges { // also if it has deleted none of them
			return &partEnd{key}
		}
		k.call.work++
		e := &keyEntry{key: key, rev: rev}
		var seen bool
		if listed != nil && (rev == 0 || listed.Created <= rev) {
			seen = k.who.May(Perm(listed), dc.MayRead)
			if seen && rev != 0 && k.who.UID != 0 {
				k.load(e)
				seen = k.checkRead(e) == nil
			}
		} else if k.load(e); e.file != nil {
			seen = k.checkRead(e) == nil
		}
		if err := k.checkCost(0); err != nil || !seen {
			return err
		}
		return visit(e)
	}
	for row, value := range k.r.Scan(keySpan(keyRow, k.dir, key, end)) {
		key := bytes.Clone(row[len(k.dir)+2:])
		listed := &command.LockFile{}
		decode(value, listed)
		for ; len(others) > 0 && bytes.Compare(others[0], key) <= 0; others = others[1:] {
			if bytes.Equal(others[0], key) {
				continue
			}
			if err := consider(others[0], nil); err != nil {
				return err
			}
		}
		if err := consider(key, listed); err != nil {
			return err
		}
	}
	for _, key := range others {
		if err := consider(key, nil); err != nil {
			return err
		}
	}
	return nil
}

func keySpan(row func(dir string, key []byte) []byte, dir string, key, end []byte) storage.Span {
	if string(end) == "\x00" {
		return storage.Span{Start: row(dir, key), End: after(row(dir, nil))}
	}
	return storage.Span{Start: row(dir, key), End: row(dir, end)}
}

// unindexed lists in order the keys of a range that a scan of the index may miss: those that were deleted after rev
// or, for the present, those that the call under way has created.
func (k *keyRun) unindexed(key, end []byte, rev uint64) (keys [][]byte, err error) {
	if rev == 0 {
		for _, created := range k.call.created {
			if command.KeyInRange(created, key, end) {
				keys = append(keys, created)
			}
		}
		slices.SortFunc(keys, bytes.Compare)
		return keys, nil
	}
	span := keySpan(goneRows, k.dir, key, end)
	span.KeysOnly = true
	for row := range k.r.Scan(span) {
		if gone, at := parseGoneRow(k.dir, row); at > rev && (keys == nil || !bytes.Equal(keys[len(keys)-1], gone)) {
			keys = append(keys, gone)
		}
		k.call.work++
		if err := k.checkCost(0); err != nil {
			return nil, err
		}
	}
	return keys, nil
}

func (k *keyRun) rangeKeys(r *command.KeyRangeRequest) (*command.KeyRangeResponse, error) {
	out := &command.KeyRangeResponse{Revision: k.revision()}
	var rev uint64
	if r.Revision > 0 {
		if err := k.checkRevision(r.Revision, KeyFloor(k.state, k.d)); err != nil {
			return nil, err
		}
		if r.Revision < k.revision() {
			rev = uint64(r.Revision)
		}
	}
	if rev != 0 && k.s != nil {
		out.Deferred = r
		return out, nil
	}
	p := newKeyPage(r)
	err := k.each(r.Key, r.RangeEnd, rev, func(e *keyEntry) error {
		if out.Count++; r.CountOnly || p.complete() {
			return nil
		}
		if kv := k.keyValue(e, p.byValue); p.admits(kv) {
			p.add(e, kv, k.maxReplyBytes-k.call.replyBytes)
		}
		return k.checkCost(p.bytes)
	})
	if err != nil {
		return nil, err
	}
	p.cut()
	for _, item := range p.items {
		if r.KeysOnly {
			item.kv.Value = nil
		} else if !p.byValue {
			item.kv = k.keyValue(item.entry, true)
		}
		out.Kvs = append(out.Kvs, k.replied(item.kv))
	}
	out.More = p.more
	return out, nil
}

// A keyPage selects the keys that a range returns. It holds little more than its limit of them at a time.
type keyPage struct {
	r       *command.KeyRangeRequest
	limit   int
	byValue bool
	inOrder bool // only the first keys of the range are candidates

	items []keyItem
	bytes int // that the items take with their values
	added int
	more  bool
}

type keyItem struct {
	entry *keyEntry
	kv    *command.KeyValue
	bytes int
}

func newKeyPage(r *command.KeyRangeRequest) keyPage {
	p := keyPage{r: r, limit: math.MaxInt32, byValue: r.SortTarget == command.KeyRangeRequest_SORT_TARGET_VALUE}
	if r.Limit > 0 {
		p.limit = int(min(r.Limit, math.MaxInt32))
	}
	// Given a target but no order and no filter, etcd sorts only as many keys as the limit, and one more.
	filtered := r.MinModRevision|r.MaxModRevision|r.MinCreateRevision|r.MaxCreateRevision != 0
	p.inOrder = r.SortOrder == command.KeyRangeRequest_SORT_ORDER_NONE && !filtered ||
		r.SortTarget == command.KeyRangeRequest_SORT_TARGET_KEY && !p.descends()
	return p
}

func (p *keyPage) descends() bool { return p.r.SortOrder == command.KeyRangeRequest_SORT_ORDER_DESCEND }

func (p *keyPage) complete() bool { return p.inOrder && p.added > p.limit }

func (p *keyPage) admits(kv *command.KeyValue) bool {
	within := func(n, least, most int64) bool { return (least == 0 || n >= least) && (most == 0 || n <= most) }
	return within(kv.ModRevision, p.r.MinModRevision, p.r.MaxModRevision) &&
		within(kv.CreateRevision, p.r.MinCreateRevision, p.r.MaxCreateRevision)
}

func (p *keyPage) add(e *keyEntry, kv *command.KeyValue, maxBytes int) {
	item := keyItem{e, kv, kv.SizeVT()}
	if !p.byValue && !p.r.KeysOnly {
		item.bytes += int(e.file.Size)
	} else if e.past { // its value is not needed again
		e.file = nil
	}
	p.items, p.bytes, p.added = append(p.items, item), p.bytes+item.bytes, p.added+1
	if len(p.items)/2 > p.limit || p.bytes > maxBytes {
		p.cut()
	}
}

// cut sorts the items, with equal ones in the order of their keys, and drops those beyond the limit.
func (p *keyPage) cut() {
	slices.SortFunc(p.items, func(a, b keyItem) int {
		order := compareKeysBy(p.r.SortTarget, a.kv, b.kv)
		if p.descends() {
			order = -order
		}
		return cmp.Or(order, bytes.Compare(a.kv.Key, b.kv.Key))
	})
	if len(p.items) > p.limit {
		for _, item := range p.items[p.limit:] {
			p.bytes -= item.bytes
		}
		p.items, p.more = slices.Delete(p.items, p.limit, len(p.items)), true
	}
}

func compareKeysBy(target command.KeyRangeRequest_SortTarget, a, b *command.KeyValue) int {
	switch target {
	case command.KeyRangeRequest_SORT_TARGET_VERSION:
		return cmp.Compare(a.Version, b.Version)
	case command.KeyRangeRequest_SORT_TARGET_CREATE:
		return cmp.Compare(a.CreateRevision, b.CreateRevision)
	case command.KeyRangeRequest_SORT_TARGET_MOD:
		return cmp.Compare(a.ModRevision, b.ModRevision)
	case command.KeyRangeRequest_SORT_TARGET_VALUE:
		return bytes.Compare(a.Value, b.Value)
	}
	return bytes.Compare(a.Key, b.Key)
}
