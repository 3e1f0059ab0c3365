package client

import (
	"context"
	"errors"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

const kindTable = "table"

// KVStat is how a table stands. Each group's figures are linearizable; those of different groups are not of one moment.
type KVStat struct {
	Rows, Bytes uint64
	// Revision is at or after every change that was acknowledged before. Of a table with history or versions, no change will come at it or before.
	Revision   dc.Revision
	ModTime    time.Time
	TTL        time.Duration // of rows that are made or replaced; 0: for ever
	History    time.Duration // for how long it keeps what it was
	Oldest     dc.Revision   // with History: that can be read
	Outdated   bool          // some node runs a version before 0.6
	Hashed     bool
	Settings   KVSettings // all zero while some node runs a version before 0.7
	Ranges     []KVRange  // in order; at least one
	Safeguards Safeguards
	Indexes    []KVIndexStat
}

// KVSettings are those of a table beside its time to live and its history. In a change, zero leaves one as it is.
type KVSettings struct {
	Versions   uint32 // values kept of each row
	Auto       *bool  // ranges split, merge and move by themselves
	RangeBytes uint64 // above which they split
	RangeLoad  uint32 // operations a second above which a group shares the table with another
	Hash       uint32 // in a change: the table, which must be empty, becomes hashed, with so many ranges
}

// CreateTable makes a table; dc.Exists if there is one.
func (k *KV) CreateTable(ctx context.Context, name string, mode uint32) (Descriptor, error) {
	return k.meta.CreateDescriptor(ctx, kindTable, name, mode)
}

// Table finds a table; dc.NotFound if there is none. It may have been dropped within the last second: [KV.Alive] tells.
func (k *KV) Table(ctx context.Context, name string) (Descriptor, error) {
	return k.meta.Descriptor(ctx, kindTable, name)
}

// Tables lists up to limit tables after a name.
func (k *KV) Tables(ctx context.Context, after string, limit int) ([]Descriptor, error) {
	return k.meta.ListDescriptors(ctx, kindTable, after, limit)
}

// Alive answers dc.NotFound if a drop of the table has returned, on any node. It believes the table's home for the
// length of a directory lease, and at least for that of tableLease.
func (k *KV) Alive(ctx context.Context, t Descriptor) error {
	_, _, err := k.alive.Get(t.ID, func() (none struct{}, lease time.Duration, _ error) {
		ask := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVStatReply, error) {
			return c.Stat(ctx, &dcpb.KVStatRequest{Header: h, Table: t.ID, DirLease: true})
		}
		reply, err := kvCall(ctx, k.c.Query, t.Group, ask)
		if err != nil {
			return none, 0, k.named(ctx, t, err)
		}
		r := k.routesOf(t)
		if l := r.layout.Load(); l == nil || !l.pairs {
			r.hear(t.Group, map[dc.GroupID]*dcpb.KVStatReply{t.Group: reply})
		}
		if reply.Settings != nil { // nodes before 0.7 do not wait when they drop
			lease = max(tableLease, time.Duration(reply.DirLeaseNs))
		}
		return none, lease, nil
	})
	return err
}

// DropTable ends a table and frees its name; with onlyIfEmpty it answers dc.NotEmpty if there are rows. It may be repeated.
func (k *KV) DropTable(ctx context.Context, t Descriptor, onlyIfEmpty bool) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	for d := (detour{}); ; {
		_, err := kvCall(ctx, k.c.Mutate, t.Group, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
			return c.Drop(ctx, &dcpb.KVDropRequest{
				Header: h, Table: t.ID, OnlyIfEmpty: onlyIfEmpty, Remover: removerOf(ctx),
			})
		})
		if err == nil {
			return k.freeName(ctx, t)
		}
		if wrongEpoch(err) {
			if err = d.again(ctx, err); err == nil {
				err = k.bringHome(ctx, t)
			}
		}
		if err != nil {
			return err
		}
	}
}

// bringHome moves all ranges of a table without rows to its home, which can then tell that it is empty, and drop it, in one command.
func (k *KV) bringHome(ctx context.Context, t Descriptor) error {
	st, err := k.TableStat(ctx, t)
	var present []KVRow
	if err == nil && st.Rows > 0 { // they may all have expired
		present, err = k.List(ctx, t, "", "", 1)
	}
	if len(present) > 0 {
		err = dc.Errorf(dc.NotEmpty, "kv.drop", t.Name, dc.TableHasRows)
	}
	for _, g := range st.Ranges {
		if err == nil && g.Group != t.Group {
			err = k.Move(ctx, t, g.Start, t.Group)
		}
	}
	if errors.Is(err, dc.Again) && st.Safeguards.Trash > 0 {
		return dc.Errorf(dc.Again, "kv.drop", t.Name,
			"its ranges are being moved into one group, to go to the trash with their removed rows: repeat rmdir")
	}
	if errors.Is(err, dc.Again) {
		return dc.Errorf(dc.Again, "kv.drop", t.Name,
			"its ranges are being moved into one group to check that it is empty: repeat rmdir, or `echo drop > "+
				".dc/ctl`")
	}
	return err
}

// freeName waits until no node believes any more that a dropped table is alive.
func (k *KV) freeName(ctx context.Context, t Descriptor) error {
	time.Sleep(tableLease)
	return k.meta.MarkDropping(ctx, kindTable, t.ID)
}

// tableLease is the expiring lease that comes with every answer that a table is there. Whoever drops the table waits for
// all of it. Nodes of 0.12 rely on dc.KVTableLease.
const tableLease = dc.KVTableLease * 11 / 10

// ForgetTable has meta forget a dropped table whose rows are gone.
func (k *KV) ForgetTable(ctx context.Context, id uint64) error {
	time.Sleep(tableLease)
	return k.meta.RemoveDescriptor(ctx, kindTable, id)
}

// named has an error of a table's service, which knows its number and keys, name the table. And it heals what a crash in the middle of a drop left: if
// a group says that the table was dropped, its name must go.
func (k *KV) named(ctx context.Context, t Descriptor, err error) error {
	e, ok := err.(*dc.Error)
	if !ok || !strings.HasPrefix(e.Op, "kv.") {
		return err
	}
	named := *e
	if named.Path = t.Name; e.Path != "" {
		named.Path += "/" + e.Path
	}
	if e.Kind == dc.NotFound && e.Err != nil && e.Path == "" {
		k.meta.Forget(kindTable, t.Name)
		if dropErr := k.freeName(ctx, t); dropErr != nil && dc.KindOf(dropErr) != dc.NotFound {
			return errors.Join(&named, dropErr)
		}
	}
	return &named
}

// SetTableTTL says how long rows of a table live that are made, or whose value is replaced, from now on; 0: for ever.
func (k *KV) SetTableTTL(ctx context.Context, t Descriptor, ttl time.Duration) error {
	return k.atHome(ctx, t, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.SetTable(ctx, &dcpb.KVSetTableRequest{Header: h, Table: t.ID, TtlMs: new(ttl.Milliseconds())})
	})
}

// SetTableHistory says for how long a table keeps what it was; 0: not at all.
func (k *KV) SetTableHistory(ctx context.Context, t Descriptor, keep time.Duration) error {
	return k.atHome(ctx, t, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.SetHistory(ctx, &dcpb.KVSetHistoryRequest{Header: h, Table: t.ID, Ms: keep.Milliseconds()})
	})
}

// Configure changes settings, in all groups of the table before it returns. dc.Unsupported while a node runs a version before 0.7.
func (k *KV) Configure(ctx context.Context, t Descriptor, s KVSettings) error {
	set := &command.KVSetTable{Table: t.ID, Auto: s.Auto, Versions: unlessZero(s.Versions), RangeBytes: unlessZero(s.RangeBytes), RangeLoad: unlessZero(s.RangeLoad), Hash: unlessZero(s.Hash)}
	return k.atHome(ctx, t, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.Configure(ctx, &dcpb.KVConfigureRequest{Header: h, Settings: set})
	})
}

func unlessZero[N uint32 | uint64](n N) *N {
	if n == 0 {
		return nil
	}
	return &n
}

// TableStat tells how a table stands. It needs its home and the groups that have its ranges.
func (k *KV) TableStat(ctx context.Context, t Descriptor) (st KVStat, err error) {
	for d := (detour{}); err == nil; err = d.again(ctx, err) {
		var said map[dc.GroupID]*dcpb.KVStatReply
		var ranges []*dcpb.KVRangeInfo
		if said, ranges, err = k.census(ctx, t, true); err != nil {
			break
		}
		if st = k.statOf(t, said, ranges); st.History == 0 && st.Settings.Versions <= 1 {
			break
		}
		var behind []kvRun
		for _, g := range st.Ranges {
			if said[g.Group].Revision < uint64(st.Revision) {
				behind = append(behind, kvRun{g.Start, g.End, g.Group})
			}
		}
		if err = k.advance(ctx, t, sharesOf(behind), st.Revision); !wrongEpoch(err) {
			break
		}
	}
	return st, k.named(ctx, t, err)
}

func (k *KV) statOf(t Descriptor, said map[dc.GroupID]*dcpb.KVStatReply, ranges []*dcpb.KVRangeInfo) KVStat {
	home := said[t.Group]
	st := KVStat{TTL: time.Duration(home.TtlMs) * time.Millisecond, History: time.Duration(home.GetHistoryMs()) * time.Millisecond, Outdated: home.HistoryMs == nil, Hashed: home.Hashed}
	st.Safeguards, st.Indexes = safeguardsOf(home.Safeguards), indexStats(home, said)
	if s := home.Settings; s != nil {
		st.Settings = KVSettings{Versions: s.GetVersions(), Auto: s.Auto, RangeBytes: s.GetRangeBytes(), RangeLoad: s.GetRangeLoad()}
	}
	for _, r := range said {
		if changed := time.UnixMilli(r.MtimeMs); r.MtimeMs != 0 && changed.After(st.ModTime) {
			st.ModTime = changed
		}
		if len(r.Ranges) > 0 {
			st.Rows, st.Bytes = st.Rows+r.Rows, st.Bytes+r.Bytes
			st.Revision, st.Oldest = max(st.Revision, dc.Revision(r.Revision)), max(st.Oldest, dc.Revision(r.Oldest))
		}
	}
	for _, g := range ranges {
		st.Ranges = append(st.Ranges, k.kvRange(g))
	}
	return st
}

// advance makes sure that no row of some shares changes at a revision or before, wherever it moves. dc.WrongEpoch if one has moved already.
func (k *KV) advance(ctx context.Context, t Descriptor, shares []kvShare, to dc.Revision) error {
	_, err := askAll(shares, func(s kvShare) (*dcpb.KVChangeReply, error) {
		return kvCall(dc.WithFence(ctx, dc.Fence{}), k.c.Mutate, s.group, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
			return c.Advance(ctx, &dcpb.KVAdvanceRequest{Header: h, Revision: uint64(to), Table: t.ID, Spans: s.spans})
		})
	})
	return err
}
