package client

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/edits"
	"missingos/srv/dc/jsonfield"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
	"missingos/storage/command"
)

// KVRow describes a row or directory of a table.
type KVRow struct {
	Key      string // in a listing: the name
	Dir      bool
	Size     int64
	Revision dc.Revision // of the last change of the value: the row's version
	Created  dc.Revision // at which it was made
	ModTime  time.Time   // zero for a directory that exists only by the rows below it
	Mode     uint32
	UID, GID uint32
	Expires  time.Time // when it goes by itself; zero: it stays
	// Reserving, in the result of a put with Reserve, says that a put with Release must follow unless the row is
	// completed or removed.
	Reserving bool
	Edits     edits.Log `json:"-"` // its head; only from a get
}

// KVHow says how a put changes a value.
type KVHow uint32

// The ways to put.
const (
	KVReplace KVHow = iota // the value becomes Data
	KVAppend               // Data goes at the end
	KVPatch                // Data goes at Offset; a gap is zeros
	KVResize               // the value is cut, or extended with zeros, to Offset bytes
	KVTouch                // an empty row is made if there is none
)

// KVPut is one change of a row's value.
type KVPut struct {
	How       KVHow
	Data      []byte
	Offset    int64
	Exclusive bool        // dc.Exists if there is a row
	MustExist bool        // dc.NotFound if there is none
	IfCreated dc.Revision // not zero: dc.Stale unless the row is the one made at that revision
	Mode      uint32      // of a row that is made
	// IfRevision, if not zero, makes the put dc.Conflict unless the value is of that revision. It is dc.Unsupported
	// while a node runs release 0.11.
	IfRevision dc.Revision
	// Undo, with IfRevision, puts back what a failed replacement has replaced. It may exceed the quota.
	Undo bool

	// The rest has no effect until the upgrade to 0.13 is finalized.

	// Temporary makes unique indexes leave the row out until it is renamed or written again.
	Temporary bool
	// Reserve keeps the row's unique values for it if the put leaves it half-written. Release, with KVTouch, frees them.
	Reserve, Release bool

	// KeepNewer is for a KVReplace with no Data. If the value has been edited since IfRevision, when it had Offset
	// bytes, the put removes only the bytes that it had then. Set it only if the row's Edits reach that revision.
	KeepNewer bool
}

// KVPair is a key and its value.
type KVPair struct {
	Key      string
	Value    []byte
	Revision dc.Revision // in a scan, and of a change
	Deleted  bool        // of a change

	Indexed jsonfield.Value // in a scan with an index: the value by which the row was found
	// Expires is when the row expires, in a scan that asks for it and in a load. Zero: never, or as the table says.
	Expires time.Time
}

// KVCondition is one condition of a transaction; all that is set must hold.
type KVCondition struct {
	Key             string
	Version         *dc.Revision // 0: there is no row
	Absent, Present bool
	Value           []byte      // not nil: equal to this
	Table           *Descriptor // nil: the table that the transaction is run on
}

// KVAction is one action of a transaction: exactly one of Put, Append, Add, Delete and Get is set.
type KVAction struct {
	Key         string
	Put, Append []byte // not nil
	Add         *int64
	Delete      bool
	Get         bool        // dc.Unsupported until the upgrade to 0.12 is finalized
	Table       *Descriptor // as in KVCondition
}

// KVTxn does Then if all conditions hold, else Else, at once.
type KVTxn struct {
	If         []KVCondition
	Then, Else []KVAction
}

// KVTxnResult is what a transaction came to. Values are the sums of its adds, in order.
type KVTxnResult struct {
	Succeeded bool
	Revision  dc.Revision
	Values    []KVPair
	Reads     []KVRead // one for each get, in order
}

// KV is the client of the tables. It is safe for concurrent use. A table is named by its descriptor, from [KV.Table]; a method on a
// table that was dropped meanwhile answers dc.NotFound and forgets the descriptor. Which group has a row it finds out by itself (kv_route.go).
type KV struct {
	alive holder.Expiring[uint64, struct{}] // tables that are known not to be dropped

	c    *Client
	meta *Meta
	gets convoys[[]byte, dcpb.KVGetReply]
	puts convoys[step[command.KVPut], KVRow]

	leases *RowLeases // nil without UseLeases

	mu        sync.Mutex
	routes    map[uint64]*kvRoutes // by table
	preparers map[preparer]*Client // see carrier
}

// NewKV makes it.
func NewKV(c *Client, m *Meta) *KV {
	k := &KV{c: c, meta: m, routes: map[uint64]*kvRoutes{}, preparers: map[preparer]*Client{}}
	k.gets.send, k.puts.send, k.puts.changes = k.sendGets, k.sendPuts, true
	return k
}

// Stat describes a row or directory.
func (k *KV) Stat(ctx context.Context, t Descriptor, key string) (KVRow, error) {
	row, _, err := k.GetAt(ctx, t, key, 0, false)
	return row, err
}

// Get reads a row and its value, linearizably.
func (k *KV) Get(ctx context.Context, t Descriptor, key string) (KVRow, []byte, error) {
	return k.GetAt(ctx, t, key, 0, true)
}

// GetAt reads a row, with its value or without, as it was at a revision up to one that [KV.TableStat] has given; for 0 as it is. dc.Stale if neither the
// table's history nor its versions have that.
func (k *KV) GetAt(ctx context.Context, t Descriptor, key string, at dc.Revision, value bool) (KVRow, []byte, error) {
	if at == 0 && k.leases != nil {
		return k.leases.get(ctx, t, key, value)
	}
	var perm *command.KVOwner
	if at != 0 { // the kernel checks the present
		perm = tablePerm(ctx, t)
	}
	return k.get(ctx, t, key, at, value, perm)
}

// Gets reads many rows, each linearizably, and gives those that there are in the order of their keys' mention. Directories are left out.
// Up to getsAtOnce rows with less than dc.MaxValueBytes in all show each transaction whole or not at all.
// A row that the caller may not read ends it with dc.Denied.
func (k *KV) Gets(ctx context.Context, t Descriptor, keys []string, values bool, fn func(KVPair) error) error {
	for some := range slices.Chunk(keys, getsAtOnce) {
		replies, err := k.getTogether(ctx, t, some, values)
		for i := 0; err == nil && i < len(some); i++ {
			var p *KVPair
			if p, err = k.pairOf(ctx, t, some[i], values, replies[i]); p != nil {
				err = fn(*p)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// getTogether asks each group once for its keys. A reply is nil where that key must be asked for alone.
func (k *KV) getTogether(ctx context.Context, t Descriptor, keys []string, values bool) ([]*dcpb.KVGetReply, error) {
	replies := make([]*dcpb.KVGetReply, len(keys))
	return replies, k.routed(ctx, t, func(l *kvLayout) error {
		places, asked := map[dc.GroupID][]int{}, map[dc.GroupID][][]byte{}
		for i, key := range keys {
			if g := l.groupOf(key); l.modern && len(key) <= dc.MaxKeyBytes {
				places[g], asked[g] = append(places[g], i), append(asked[g], []byte(key))
			}
		}
		var shares []kvShare
		for g := range places {
			shares = append(shares, kvShare{group: g})
		}
		get := func(s kvShare) (*dcpb.KVGetsReply, error) {
			return k.getSettled(ctx, t, s.group, asked[s.group], values)
		}
		return k.atCut(ctx, t, 0, shares, keys[0], func(cut *kvCut) error {
			all, err := askAll(shares, get)
			if err != nil {
				return err
			}
			clear(replies)
			for i, s := range shares {
				cut.saw(s.group, all[i].Commits)
				for n, r := range answered(all[i])[:min(len(all[i].Rows), len(places[s.group]))] {
					replies[places[s.group][n]] = r
				}
			}
			return cut.check()
		})
	})
}

// pairOf gives the row of a reply, for which it asks if that is nil; nil if there is none, or a directory.
func (k *KV) pairOf(ctx context.Context, t Descriptor, key string, values bool, r *dcpb.KVGetReply) (*KVPair, error) {
	row, value, err := kvRow(r.GetRow()), r.GetValue(), error(nil)
	if r == nil || r.Unfinished && waits(ctx, values) {
		r = nil
		row, value, err = k.get(ctx, t, key, 0, values, tablePerm(ctx, t))
	}
	if e, ok := errors.AsType[*dc.Error](err); ok && e.Kind == dc.NotFound && e.Err == nil || r.GetAbsent() || row.Dir {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &KVPair{Key: key, Value: value, Revision: row.Revision}, nil
}

// getsAtOnce bounds the values that Gets holds.
const getsAtOnce = 128

// Versions gives a revision for each value of a row that [KV.GetAt] can read, the newest first.
func (k *KV) Versions(ctx context.Context, t Descriptor, key string) ([]uint64, error) {
	reply, err := atKey(ctx, k, k.c.Query, t, key, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVVersionsReply, error) {
		return c.Versions(ctx, &dcpb.KVGetRequest{Header: h, Table: t.ID, Key: []byte(key)})
	})
	return reply.GetRevisions(), err
}

// A rowRecord is a row as the wire or the log has it.
type rowRecord interface {
	GetDir() bool
	GetSize() uint64
	GetRevision() uint64
	GetCreated() uint64
	GetMtimeMs() int64
	GetExpiresMs() int64
	GetMode() uint32
	GetUid() uint32
	GetGid() uint32
	GetReserving() bool
	GetEdits() []byte
}

func kvRow(r rowRecord) KVRow {
	row := KVRow{Dir: r.GetDir(), Size: int64(r.GetSize()), Revision: dc.Revision(r.GetRevision()), Created: dc.Revision(r.GetCreated()), Mode: r.GetMode(), UID: r.GetUid(), GID: r.GetGid()}
	row.Reserving, row.Edits = r.GetReserving(), edits.Log(r.GetEdits())
	if r.GetMtimeMs() != 0 {
		row.ModTime = time.UnixMilli(r.GetMtimeMs())
	}
	if r.GetExpiresMs() != 0 {
		row.Expires = time.UnixMilli(r.GetExpiresMs())
	}
	return row
}

// change sends one mutation of a key.
func (k *KV) change(ctx context.Context, t Descriptor, key string, send kvChange) (KVRow, error) {
	reply, err := atKey(ctx, k, k.c.Mutate, t, key, send)
	return kvRow(reply.GetRow()), err
}

// Put changes a row's value and returns when that is replicated and durable.
func (k *KV) Put(ctx context.Context, t Descriptor, key string, p KVPut) (KVRow, error) {
	if err := k.c.checkCondition(p.IfRevision); err != nil {
		return KVRow{}, err
	}
	if k.c.cfg.Formats.Check(dc.Format013) != nil { // a leader of 0.12 would log the fields of a batch
		p.Temporary, p.Reserve, p.Release = false, false, false
	}
	replacement, continues := replacementOf(ctx).step()
	var row *KVRow
	err := k.routed(ctx, t, func(l *kvLayout) (err error) {
		g := l.groupOf(key)
		alone := func() (*KVRow, error) {
			ctx := withOwnKeys(ctx)
			reply, err := kvCall(ctx, k.c.Mutate, g, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
				k.c.shortLeases.GiveUp(h.Seq, t.ID, key)
				return c.Put(ctx, &dcpb.KVPutRequest{
					Header: h, Table: t.ID, Key: []byte(key), How: uint32(p.How), Data: p.Data, Offset: uint64(p.Offset),
					Exclusive: p.Exclusive, MustExist: p.MustExist, IfCreated: uint64(p.IfCreated), Mode: p.Mode,
					IfRevision: uint64(p.IfRevision), Replacement: replacement, Undo: p.Undo, KeepNewer: p.KeepNewer,
					Temporary: p.Temporary, Reserve: p.Reserve, Release: p.Release, TablePerm: pathPerm(ctx, t.Perm()),
				})
			})
			return new(kvRow(reply.GetRow())), err
		}
		size := len(key) + len(p.Data)
		if !l.modern || size > convoyPutBytes || uint64(p.Offset) > dc.MaxValueBytes || p.How > KVTouch || !dc.FenceOf(ctx).IsZero() {
			row, err = alone()
			return err
		}
		with := convoyKeyOf(ctx, t.ID, g)
		with.continues, with.perm = continues, t.Perm()
		put := &command.KVPut{
			IfRevision: uint64(p.IfRevision), Undo: p.Undo && p.IfRevision != 0,
			Temporary: p.Temporary, Reserve: p.Reserve, Release: p.Release, KeepNewer: p.KeepNewer,
			Key: []byte(key), How: command.KVHow(p.How), Data: bytes.Clone(p.Data), // it may outlast this call
			Offset: uint64(p.Offset), Exclusive: p.Exclusive,
			MustExist: p.MustExist, IfCreated: uint64(p.IfCreated), Owner: &command.KVOwner{Uid: with.uid, Gid: with.gid, Mode: p.Mode & 0o7777},
		}
		row, err = k.puts.ask(ctx, k.c, with, step[command.KVPut]{put, replacement}, size, alone)
		return err
	})
	if err != nil {
		return KVRow{}, err
	}
	return *row, nil
}

type removerKey struct{}

// WithRemover names who removes rows with ctx; 0 is nobody. If the same remover then drops the emptied table, and that
// has a trash, the rows go there with it.
func WithRemover(ctx context.Context, remover uint64) context.Context {
	return context.WithValue(ctx, removerKey{}, remover)
}

func removerOf(ctx context.Context) uint64 {
	remover, _ := ctx.Value(removerKey{}).(uint64)
	return remover
}

// Remove removes a row, or an empty directory if dir.
func (k *KV) Remove(ctx context.Context, t Descriptor, key string, dir bool) error {
	_, err := k.change(ctx, t, key, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.Remove(ctx, &dcpb.KVRemoveRequest{
			Header: h, Table: t.ID, Key: []byte(key), Dir: dir, Remover: removerOf(ctx),
			TablePerm: pathPerm(ctx, t.Perm()),
		})
	})
	return err
}

// Mkdir makes a directory.
func (k *KV) Mkdir(ctx context.Context, t Descriptor, key string, mode uint32) (KVRow, error) {
	return k.change(ctx, t, key, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.Mkdir(ctx, &dcpb.KVMkdirRequest{
			Header: h, Table: t.ID, Key: []byte(key), Mode: mode, TablePerm: pathPerm(ctx, t.Perm()),
		})
	})
}

// Rename moves a row or a directory inside its table, atomically, replacing another unless noReplace.
func (k *KV) Rename(ctx context.Context, t Descriptor, from, to string, noReplace bool) error {
	return k.routed(ctx, t, func(l *kvLayout) error {
		source, target := l.groupOf(from), l.groupOf(to)
		if target == source {
			target = 0
		}
		_, err := kvCall(ctx, k.c.Mutate, source, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
			return c.Rename(ctx, &dcpb.KVRenameRequest{
				Header: h, Table: t.ID, From: []byte(from), To: []byte(to), NoReplace: noReplace,
				Target: uint64(target), TablePerm: pathPerm(ctx, t.Perm()),
			})
		})
		return err
	})
}

// SetAttr changes mode, owner and time; nil is left alone.
func (k *KV) SetAttr(ctx context.Context, t Descriptor, key string, mode, uid, gid *uint32, mtime *time.Time) error {
	_, err := k.change(ctx, t, key, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		r := &dcpb.KVSetAttrRequest{Header: h, Table: t.ID, Key: []byte(key), Mode: mode, Uid: uid, Gid: gid}
		r.TablePerm = pathPerm(ctx, t.Perm())
		if mtime != nil {
			r.MtimeMs = new(mtime.UnixMilli())
		}
		return c.SetAttr(ctx, r)
	})
	return err
}

// SetTTL gives a row a time to live from now on; 0: for ever. Replacing its value gives it that of the table again.
func (k *KV) SetTTL(ctx context.Context, t Descriptor, key string, ttl time.Duration) error {
	_, err := k.change(ctx, t, key, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.SetAttr(ctx, &dcpb.KVSetAttrRequest{
			Header: h, Table: t.ID, Key: []byte(key), TtlMs: new(ttl.Milliseconds()),
			TablePerm: pathPerm(ctx, t.Perm()),
		})
	})
	return err
}

// SetExpiry is SetTTL with the time at which the row expires. If that has passed, the row is gone.
func (k *KV) SetExpiry(ctx context.Context, t Descriptor, key string, at time.Time) error {
	send := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		r := &dcpb.KVSetAttrRequest{Header: h, Table: t.ID, Key: []byte(key), TablePerm: pathPerm(ctx, t.Perm())}
		r.TtlMs = new(max(1, at.Sub(k.c.cfg.Now()).Milliseconds()))
		if k.KeepsExpiries() {
			r.ExpiresMs = expiresMs(at)
		}
		return c.SetAttr(ctx, r)
	}
	_, err := k.change(ctx, t, key, send)
	return err
}

// KeepsExpiries reports whether all nodes accept the time at which a row expires.
func (k *KV) KeepsExpiries() bool { return k.c.cfg.Formats.Check(dc.Format016) == nil }

// expiresMs returns a time of expiry as requests have it, where 0 would be none.
func expiresMs(at time.Time) int64 { return max(1, at.UnixMilli()) }

// Load puts many rows; together they must fit into one command (dc.MaxBatchBytes is a good size). The rows of one group are loaded at once or not at all.
// With an error, left has the places in rows of those that were not, or of which it is unknown, in order.
func (k *KV) Load(ctx context.Context, t Descriptor, rows []KVPair) (left []int, err error) {
	left = make([]int, len(rows))
	for i := range left {
		left[i] = i
	}
	if slices.ContainsFunc(rows, func(p KVPair) bool { return !p.Expires.IsZero() }) {
		if err := k.c.cfg.Formats.Check(dc.Format016); err != nil {
			return left, dc.Wrap(err, "kv.load: a row with a time of expiry", t.Name)
		}
	}
	err = k.routed(ctx, t, func(l *kvLayout) error {
		byGroup := map[dc.GroupID][]int{}
		for _, i := range left {
			g := l.groupOf(rows[i].Key)
			byGroup[g] = append(byGroup[g], i)
		}
		refused, err := askAll(slices.Collect(maps.Keys(byGroup)), func(g dc.GroupID) ([]int, error) {
			if err := k.load(ctx, t, g, l.loadOf(t, rows, byGroup[g])); err != nil {
				return byGroup[g], err
			}
			return nil, nil
		})
		left = slices.Concat(refused...)
		slices.Sort(left)
		return err
	})
	return left, err
}

func (k *KV) load(ctx context.Context, t Descriptor, g dc.GroupID, r *dcpb.KVLoadRequest) error {
	_, err := kvCall(ctx, k.c.Mutate, g, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.Load(ctx, &dcpb.KVLoadRequest{
			Header: h, Table: r.Table, Rows: r.Rows, Pairs: r.Pairs, ExpiresMs: r.ExpiresMs,
			TablePerm: tablePerm(ctx, t),
		})
	})
	return err
}

// loadOf gives the request for some of the rows, in the form that all nodes know.
func (l *kvLayout) loadOf(t Descriptor, rows []KVPair, which []int) *dcpb.KVLoadRequest {
	r, size := &dcpb.KVLoadRequest{Table: t.ID}, 0
	for n, i := range which {
		if rows[i].Expires.IsZero() {
			continue
		}
		if r.ExpiresMs == nil {
			r.ExpiresMs = make([]int64, len(which))
		}
		r.ExpiresMs[n] = expiresMs(rows[i].Expires)
	}
	if !l.pairs {
		for _, i := range which {
			r.Rows = append(r.Rows, &dcpb.KVPair{Key: []byte(rows[i].Key), Value: rows[i].Value})
		}
		return r
	}
	for _, i := range which {
		size += len(rows[i].Key) + len(rows[i].Value) + 4
	}
	r.Pairs = make([]byte, 0, size)
	for _, i := range which {
		r.Pairs = command.AppendPair(r.Pairs, rows[i].Key, rows[i].Value)
	}
	return r
}

// Txn runs a serializable transaction on rows of any ranges and tables. Until the upgrade to 0.12 is finalized, a
// second range is dc.CrossDevice and a second table dc.Unsupported.
func (k *KV) Txn(ctx context.Context, t Descriptor, x KVTxn) (KVTxnResult, error) {
	if x.has(isGet) || !x.inTable(t) {
		out := k.Txns(ctx, t, []KVTxn{x})[0]
		return out.Result, out.Err
	}
	send := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVTxnReply, error) {
		r := &dcpb.KVTxnRequest{Header: h, Table: t.ID, Then: kvActions(x.Then), Otherwise: kvActions(x.Else)}
		r.TablePerm = tablePerm(ctx, t)
		for _, c := range x.If {
			r.Conditions = append(r.Conditions, &dcpb.KVCondition{Key: []byte(c.Key), Version: (*uint64)(c.Version), Absent: c.Absent, Present: c.Present, Value: c.Value})
		}
		return c.Txn(ctx, r)
	}
	var reply *dcpb.KVTxnReply
	var divided bool
	err := k.routed(ctx, t, func(l *kvLayout) (err error) {
		g := l.groupOf(x.firstKey())
		if divided = !x.inGroup(l, g) && k.c.cfg.Formats.Check(dc.Format012) == nil; !divided {
			reply, err = kvCall(ctx, k.c.Mutate, g, send)
		}
		return err
	})
	if divided {
		return k.commit(ctx, t, x)
	}
	if err != nil {
		return KVTxnResult{}, err
	}
	res := KVTxnResult{Succeeded: reply.Succeeded, Revision: dc.Revision(reply.Revision)}
	for _, v := range reply.Values {
		res.Values = append(res.Values, KVPair{Key: string(v.Key), Value: v.Value})
	}
	return res, nil
}

// firstKey is the one that the group goes by as well.
func (x KVTxn) firstKey() string {
	for _, key := range x.rows() {
		return key
	}
	return ""
}

func kvActions(in []KVAction) []*dcpb.KVAction {
	out := make([]*dcpb.KVAction, len(in))
	for i, a := range in {
		o := &dcpb.KVAction{Key: []byte(a.Key)}
		switch {
		case a.Delete:
			o.Act = &dcpb.KVAction_Delete{Delete: true}
		case a.Add != nil:
			o.Act = &dcpb.KVAction_Add{Add: *a.Add}
		case a.Append != nil:
			o.Act = &dcpb.KVAction_Append{Append: a.Append}
		default:
			o.Act = &dcpb.KVAction_Put{Put: a.Put}
		}
		out[i] = o
	}
	return out
}

func (k *KV) sendPuts(ctx context.Context, key convoyKey, puts func() []step[command.KVPut]) ([]*KVRow, error) {
	ctx = withOwnKeys(ctx)
	res, err := kvCall(ctx, k.c.Mutate, key.group, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*command.KVResult, error) {
		all, replacements := splitSteps(puts())
		for i, p := range all {
			if p == nil { // without a key it is refused
				all[i] = &command.KVPut{Owner: &command.KVOwner{Uid: key.uid, Gid: key.gid}}
			}
			k.c.shortLeases.GiveUp(h.Seq, key.table, string(all[i].Key))
		}
		return c.Puts(ctx, &dcpb.KVPutsRequest{
			Header: h, Puts: &command.KVPuts{Table: key.table, Puts: all}, Replacements: replacements,
			TablePerm: pathPerm(ctx, key.perm),
		})
	})
	rows := make([]*KVRow, len(res.GetRows()))
	for i, r := range res.GetRows() {
		if r.Revision != 0 {
			rows[i] = new(kvRow(r))
		}
	}
	return rows, err
}
