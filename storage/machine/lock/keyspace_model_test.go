package lock

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

type keyState map[string]*command.KeyValue

// etcdModel is etcd's key space, with a copy of all keys for each revision.
type etcdModel struct {
	states            []keyState // by revision
	compacted, oldest int64      // by Compact, and by the trimming of /dc/lock

	now     keyState // of the request under way
	changed bool
}

func (m *etcdModel) revision() int64 { return int64(len(m.states) - 1) }

func (m *etcdModel) header() int64 {
	if m.changed {
		return m.revision() + 1
	}
	return m.revision()
}

func (s keyState) within(key, end []byte) (kvs []*command.KeyValue) {
	for _, k := range slices.Sorted(maps.Keys(s)) {
		if k == string(key) && len(end) == 0 || k >= string(key) && (string(end) == "\x00" || k < string(end)) {
			kvs = append(kvs, proto.CloneOf(s[k]))
		}
	}
	return kvs
}

func (m *etcdModel) request(o *command.KeyRequestOp) (*command.KeyResponseOp, error) {
	m.now, m.changed = maps.Clone(m.states[m.revision()]), false
	out, err := m.do(o)
	if err != nil {
		return nil, err
	}
	if out.ResponseTxn != nil {
		out.ResponseTxn.Revision = m.header()
	}
	if m.changed {
		m.states = append(m.states, m.now)
	}
	return out, nil
}

func (m *etcdModel) do(o *command.KeyRequestOp) (out *command.KeyResponseOp, err error) {
	out = &command.KeyResponseOp{}
	if r := o.RequestRange; r != nil {
		out.ResponseRange, err = m.get(r)
	} else if p := o.RequestPut; p != nil {
		out.ResponsePut, err = m.put(p)
	} else if d := o.RequestDeleteRange; d != nil {
		kvs := slices.DeleteFunc(m.now.within(d.Key, d.RangeEnd), func(kv *command.KeyValue) bool {
			return d.MaxModRevision != 0 && kv.ModRevision > d.MaxModRevision
		})
		for _, kv := range kvs {
			delete(m.now, string(kv.Key))
			m.changed = true
		}
		out.ResponseDeleteRange = &command.KeyDeleteRangeResponse{Revision: m.header(), Deleted: int64(len(kvs))}
		if d.PrevKv {
			out.ResponseDeleteRange.PrevKvs = kvs
		}
	} else {
		t, branch := &command.KeyTxnResponse{Succeeded: true}, o.RequestTxn.Success
		if slices.ContainsFunc(o.RequestTxn.Compare, m.fails) {
			t.Succeeded, branch = false, o.RequestTxn.Failure
		}
		for _, inner := range branch {
			response, err := m.do(inner)
			if err != nil {
				return nil, err
			}
			t.Responses = append(t.Responses, response)
		}
		out.ResponseTxn = t
	}
	return out, err
}

func (m *etcdModel) fails(c *command.KeyCompare) bool {
	kvs := m.states[m.revision()].within(c.Key, c.RangeEnd)
	if len(kvs) == 0 {
		if c.Target == command.KeyCompare_TARGET_VALUE {
			return true
		}
		kvs = []*command.KeyValue{{}}
	}
	return slices.ContainsFunc(kvs, func(kv *command.KeyValue) bool {
		order := []int64{
			kv.Version - c.Version, kv.CreateRevision - c.CreateRevision, kv.ModRevision - c.ModRevision,
			int64(bytes.Compare(kv.Value, c.Value)), kv.Lease - c.Lease,
		}[c.Target]
		return ![]bool{order == 0, order > 0, order < 0, order != 0}[c.Result]
	})
}

func (m *etcdModel) put(p *command.KeyPutRequest) (*command.KeyPutResponse, error) {
	old, rev := m.now[string(p.Key)], m.revision()+1
	if old == nil && (p.IgnoreValue || p.IgnoreLease) {
		return nil, dc.KeyNotFound
	}
	kv := &command.KeyValue{
		Key: p.Key, Value: p.Value, CreateRevision: cmp.Or(old.GetCreateRevision(), rev), ModRevision: rev,
		Version: old.GetVersion() + 1,
	}
	if p.IgnoreValue {
		kv.Value = old.Value
	}
	if m.now[string(p.Key)], m.changed = kv, true; !p.PrevKv {
		old = nil
	}
	return &command.KeyPutResponse{Revision: rev, PrevKv: old}, nil
}

func (m *etcdModel) get(r *command.KeyRangeRequest) (*command.KeyRangeResponse, error) {
	state := m.now
	switch {
	case r.Revision <= 0:
	case r.Revision > m.revision():
		return nil, dc.KeyFutureRevision
	case r.Revision < max(m.compacted, m.oldest):
		return nil, dc.KeyCompacted
	default:
		state = m.states[r.Revision]
	}
	kvs := state.within(r.Key, r.RangeEnd)
	out := &command.KeyRangeResponse{Revision: m.header(), Count: int64(len(kvs))}
	if r.CountOnly {
		return out, nil
	}
	filters := r.MinModRevision + r.MaxModRevision + r.MinCreateRevision + r.MaxCreateRevision
	if r.Limit > 0 && r.SortOrder == 0 && filters == 0 {
		kvs = kvs[:min(len(kvs), int(r.Limit)+1)]
	}
	kvs = slices.DeleteFunc(kvs, func(kv *command.KeyValue) bool {
		return kv.ModRevision < r.MinModRevision || r.MaxModRevision != 0 && kv.ModRevision > r.MaxModRevision ||
			kv.CreateRevision < r.MinCreateRevision || r.MaxCreateRevision != 0 && kv.CreateRevision > r.MaxCreateRevision
	})
	slices.SortStableFunc(kvs, func(a, b *command.KeyValue) int {
		if r.SortOrder == command.KeyRangeRequest_SORT_ORDER_DESCEND {
			a, b = b, a
		}
		return []int{
			bytes.Compare(a.Key, b.Key), int(a.Version - b.Version), int(a.CreateRevision - b.CreateRevision),
			int(a.ModRevision - b.ModRevision), bytes.Compare(a.Value, b.Value),
		}[r.SortTarget]
	})
	if r.Limit > 0 && len(kvs) > int(r.Limit) {
		kvs, out.More = kvs[:r.Limit], true
	}
	for _, kv := range kvs {
		if r.KeysOnly {
			kv.Value = nil
		}
	}
	out.Kvs = kvs
	return out, nil
}

func (m *etcdModel) call(c *command.KeyCall) (*command.KeyResponseOp, error) {
	switch {
	case c.Op != nil:
		return m.request(c.Op)
	case *c.Compact <= m.compacted:
		return nil, dc.KeyCompacted
	case *c.Compact > m.revision():
		return nil, dc.KeyFutureRevision
	}
	m.compacted = *c.Compact
	return nil, nil
}

// keyDice makes random requests over keys whose names sort differently from themselves.
type keyDice struct {
	*rand.Rand
	m *etcdModel
}

func (d keyDice) oneIn(n int) bool { return d.IntN(n) == 0 }

func (d keyDice) key() []byte {
	keys := []string{"\x00", ".", "a", "a\x00", "a\x00\x00", "a\x01", "a%", "a&", "a/", "a/b", "a0", "é", "\xc3", "\xff"}
	if d.oneIn(20) {
		return bytes.Repeat([]byte("/"), 300)
	}
	return []byte(keys[d.IntN(len(keys))])
}

func (d keyDice) end(oneIn int) []byte {
	if !d.oneIn(oneIn) {
		return nil
	}
	if d.oneIn(3) {
		return []byte{0}
	}
	return d.key()
}

func (d keyDice) value() []byte { return bytes.Repeat([]byte{byte('a' + d.IntN(3))}, d.IntN(3)*700) }

// revision is a recent one, one time in so many, and else 0.
func (d keyDice) revision(oneIn int) int64 {
	if !d.oneIn(oneIn) {
		return 0
	}
	return max(1, d.m.revision()+1-d.Int64N(40))
}

func (d keyDice) op(depth int) *command.KeyRequestOp {
	switch n := d.IntN(10); {
	case n < 4:
		p := &command.KeyPutRequest{Key: d.key(), PrevKv: d.oneIn(2), IgnoreValue: d.oneIn(12), IgnoreLease: d.oneIn(12)}
		if !p.IgnoreValue {
			p.Value = d.value()
		}
		return &command.KeyRequestOp{RequestPut: p}
	case n < 5:
		return &command.KeyRequestOp{
			RequestDeleteRange: &command.KeyDeleteRangeRequest{
				Key: d.key(), RangeEnd: d.end(4), PrevKv: d.oneIn(2), Partial: d.oneIn(4), MaxModRevision: d.revision(8),
			},
		}
	case n < 8 || depth == 0:
		return &command.KeyRequestOp{RequestRange: &command.KeyRangeRequest{
			Key: d.key(), RangeEnd: d.end(1 + d.IntN(2)), Limit: d.Int64N(4), Revision: d.revision(2),
			SortOrder:  command.KeyRangeRequest_SortOrder(d.IntN(3)),
			SortTarget: command.KeyRangeRequest_SortTarget(d.IntN(5)), KeysOnly: d.oneIn(4), CountOnly: d.oneIn(8),
			MinModRevision: d.revision(8), MaxModRevision: d.revision(8),
			MinCreateRevision: d.revision(8), MaxCreateRevision: d.revision(8),
		}}
	}
	t := &command.KeyTxnRequest{}
	for range d.IntN(3) {
		t.Compare = append(t.Compare, &command.KeyCompare{
			Result: command.KeyCompare_Result(d.IntN(4)), Target: command.KeyCompare_Target(d.IntN(5)), Key: d.key(),
			RangeEnd: d.end(4), Version: d.Int64N(3), CreateRevision: d.revision(2), ModRevision: d.revision(2),
			Value: d.value(), Lease: d.Int64N(2),
		})
	}
	for range d.IntN(5) {
		t.Success, t.Failure = append(t.Success, d.op(depth-1)), append(t.Failure, d.op(depth-1))
	}
	return &command.KeyRequestOp{RequestTxn: t}
}

func (d keyDice) call() *command.KeyCall {
	if d.oneIn(60) {
		return &command.KeyCall{Compact: new(d.revision(1))}
	}
	for {
		if c := (&command.KeyCall{Op: d.op(2)}); c.Check() == nil {
			return c
		}
	}
}

func TestKeySpaceAnswersAsEtcd(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newKeyShard(t)
			m := &etcdModel{states: []keyState{{}, {}}}
			d := keyDice{rand.New(rand.NewPCG(seed, 0)), m}
			for range 400 {
				s.otherChange(d)
				calls := make([]*command.KeyCall, 1+d.IntN(3)*d.IntN(4))
				for i := range calls {
					calls[i] = d.call()
				}
				for i, got := range s.calls(uint32(seed%2), calls...) {
					want, err := m.call(calls[i])
					if err != nil && (got.Refusal == nil || dc.KindOf(got.Refusal.Err()) != err) ||
						err == nil && (got.Refusal != nil || !proto.Equal(got.Response, want)) {
						t.Fatalf("%v\ngives %v\nwant %v, %v", calls[i], got, want, err)
					}
				}
			}
			s.checkEvents(m)
			s.must(0, deleteOp("\x00", "\x00"))
			s.checkNothingIsLeft()
		})
	}
}

// otherChange sometimes changes a key as the mount does, changes another file, or trims the history.
func (s keyShard) otherChange(d keyDice) {
	m, key := d.m, d.key()
	path := KeyPath(testKeys, key)
	switch n := d.IntN(40); {
	case n < 4 && CheckPath("", path) == nil:
		value := d.value()
		s.apply(&command.LockPut{Path: path, Value: value, Mode: 0o644})
		_, _ = m.request(putOp(string(key), string(value)))
	case n == 4 && CheckPath("", path) == nil && m.states[m.revision()][string(key)] != nil:
		s.apply(&command.LockRemove{Path: path})
		_, _ = m.request(deleteOp(string(key), ""))
	case n == 5:
		s.apply(&command.LockPut{Path: "other"})
		m.states = append(m.states, m.states[m.revision()])
	case n == 6:
		m.oldest = max(m.oldest, m.revision()-25)
		s.apply(&command.LockCompact{Through: uint64(m.oldest)})
	}
}

// checkEvents replays the events that history has, and compares each revision with the model's.
func (s keyShard) checkEvents(m *etcdModel) {
	state := maps.Clone(m.states[m.oldest])
	equal := func(a, b *command.KeyValue) bool { return proto.Equal(a, b) }
	s.view(func(r storage.Reader) {
		for h := range History(r, dc.Revision(m.oldest+1)) {
			for _, ev := range h.Events {
				if e := KeyEventOf(testKeys, h.Revision, ev); e != nil {
					if !proto.Equal(e.PrevKv, state[string(e.Kv.Key)]) {
						s.t.Fatalf("event %v follows %v", e, state[string(e.Kv.Key)])
					}
					if state[string(e.Kv.Key)] = e.Kv; e.Deleted {
						delete(state, string(e.Kv.Key))
					}
				}
			}
			if !maps.EqualFunc(state, m.states[h.Revision], equal) {
				s.t.Fatalf("the events up to %d give %v, want %v", h.Revision, state, m.states[h.Revision])
			}
		}
	})
}
