package kv

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// How much of a range is counted before a person splits it: rows, bytes. A rest that is longer is taken to be half of the range at least.
const (
	splitCounts = 1 << 20
	splitReads  = 64 * dc.MiB
)

// How much is counted at a time, and the rest between.
const (
	countBytes = 64 * dc.KiB
	countPause = time.Millisecond
)

// Split divides the range that a route is in. What each part holds is counted first, so that only the division itself is in the log.
func (s *Service) Split(ctx context.Context, r *dcpb.KVSplitRequest) (*dcpb.KVChangeReply, error) {
	const op = "kv.split"
	if err := s.cfg.Ranges(); err != nil {
		return nil, err
	}
	c := &command.KVSplit{Table: r.Table, Key: r.Key}
	err := count(ctx, c, func(after []byte, add func(kv.Entry) bool) error {
		leading, _, err := s.admit(op, r.Header)
		if err != nil {
			return err
		}
		return leading.View(ctx, func(stored storage.Reader) error {
			t, err := kv.Open(stored, op, r.Table)
			if err != nil {
				return err
			}
			rd := kv.Unpacked(stored) // the totals include expired rows
			if err := t.CheckBoundary(op, r.Key); err != nil {
				return err
			}
			in := t.RangeAt(c.Key)
			right, err := t.Part("", []kv.Span{{Start: c.Key, End: in.End}})
			if err != nil { // the command is to say that: an earlier attempt may have been applied
				return nil
			}
			for e := range kv.Scan(right.Of(rd), c.Table, kv.ScanSpec{After: after}) {
				if c.Rows >= splitCounts || c.Bytes > splitReads {
					c.Rows, c.Bytes = max(c.Rows, uint64(max(in.Rows, 0))/2), max(c.Bytes, uint64(max(in.Bytes, 0))/2)
					break
				}
				if !add(e) {
					break
				}
			}
			return nil
		})
	})
	switch {
	case ctx.Err() != nil:
		return nil, dc.Errorf(dc.KindOf(ctx.Err()), op, string(r.Key),
			"stopped while the range's rows were being counted; nothing was changed")
	case err != nil:
		return nil, err
	}
	return s.change(ctx, op, r.Header, c)
}

// count adds rows to the totals of a split in pages, so that no state is held for long and others get the processor. page opens a view, and hands
// add the rows after a key until that says false; if it ends before, so does the count. It also ends with ctx, which is no error here.
func count(ctx context.Context, c *command.KVSplit, page func(after []byte, add func(kv.Entry) bool) error) error {
	for last := []byte(nil); ctx.Err() == nil; retry.Sleep(ctx, countPause) {
		full, pageEnd := false, c.Bytes+countBytes
		err := page(last, func(e kv.Entry) bool {
			c.Rows, c.Bytes, last = c.Rows+1, c.Bytes+uint64(len(e.Key)+len(e.Row.Value)), e.Key
			full = c.Bytes >= pageEnd
			return !full
		})
		if err != nil || !full {
			return err
		}
	}
	return nil
}

// Merge joins the range that begins at a route to the one before.
func (s *Service) Merge(ctx context.Context, r *dcpb.KVSplitRequest) (*dcpb.KVChangeReply, error) {
	if err := s.cfg.History(); err != nil {
		return nil, err
	}
	return s.change(ctx, "kv.merge", r.Header, &command.KVMerge{Table: r.Table, Key: r.Key})
}

// Advance lifts the group's revision. Ranges that it serves after that take it along when they move.
func (s *Service) Advance(ctx context.Context, r *dcpb.KVAdvanceRequest) (*dcpb.KVChangeReply, error) {
	const op = "kv.advance"
	reply, err := s.change(ctx, op, r.Header, &command.KVAdvance{Revision: r.Revision})
	if err != nil {
		return nil, err
	}
	return reply, s.view(ctx, op, r.Header, r.Table, func(_ kv.Rows, t *kv.Table) error {
		_, err := partOf(t, op, r.Spans)
		return err
	})
}

// Stat tells what this group has of a table.
func (s *Service) Stat(ctx context.Context, r *dcpb.KVStatRequest) (*dcpb.KVStatReply, error) {
	reply, g := &dcpb.KVStatReply{}, dc.GroupID(r.Header.GetGroup())
	var last window
	var nowMs int64
	if t := s.leaders.Of(g); t != nil {
		last, nowMs = t.traffic.of(r.Table).last, t.r.Clock()
		if r.DirLease && s.cfg.Formats.Check(dc.Format012) == nil { // a leader of 0.11 would not wait
			reply.DirLeaseNs = int64(t.dirs.Grant(shortlease.Key{Table: r.Table}))
		}
	}
	err := s.viewStat(ctx, r, func(rd kv.Rows, open *kv.Table) error {
		if r.Member && !open.Known { // it has not been told yet
			return nil
		}
		t, rev := kv.Totals(rd, r.Table)
		reply.Rows, reply.Bytes, reply.MtimeMs, reply.Revision, reply.TtlMs = t.Rows, t.Bytes, t.MtimeMs, uint64(rev), t.TtlMs
		reply.Hashed, reply.Members, reply.Ranges = t.Hashed, t.Members, rangeInfos(g, open, last)
		reply.Safeguards, reply.Indexes = t.Safeguards, indexInfos(open, nowMs)
		if s.cfg.History() == nil {
			reply.HistoryMs, reply.Oldest = &t.HistoryMs, t.Oldest
		}
		if reply.Pairs = s.cfg.Packs() == nil; s.cfg.Spread() == nil {
			reply.Settings = kv.Settings(t)
			*reply.Settings.Auto = t.Auto || !open.Known // as it will be from its first change on
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return reply, s.hideFigures(ctx, r, reply)
}

// rangeInfos describes the ranges that a group serves, each with its share of a window's operations.
func rangeInfos(group dc.GroupID, t *kv.Table, w window) (out []*dcpb.KVRangeInfo) {
	hits := map[*kv.Range]float64{}
	for _, row := range w.rows {
		hits[t.RangeAt(t.Route(row))] += w.rate / float64(len(w.rows))
	}
	for g := range t.Ranges(kv.Span{}) {
		if g.Readable() {
			out = append(out, &dcpb.KVRangeInfo{
				Id: g.Id, Epoch: g.Epoch, Start: bytes.Clone(g.Start), End: bytes.Clone(g.End), Rows: uint64(max(g.Rows, 0)), Bytes: uint64(max(g.Bytes, 0)),
				Load: hits[g], Leaving: g.State != command.KVRange_SERVED, Auto: g.Auto, ChangedMs: g.ChangedMs, Group: uint64(group),
			})
		}
	}
	return out
}

// SetTable changes a table's time to live.
func (s *Service) SetTable(ctx context.Context, r *dcpb.KVSetTableRequest) (*dcpb.KVChangeReply, error) {
	if err := s.cfg.Expiry(); err != nil {
		return nil, err
	}
	return s.changeTable(ctx, "kv.ctl", r.Header, r.Table, &command.KVSetTable{Table: r.Table, TtlMs: r.TtlMs})
}

// SetHistory says for how long a table keeps what it was. That may be the way to make room.
func (s *Service) SetHistory(ctx context.Context, r *dcpb.KVSetHistoryRequest) (*dcpb.KVChangeReply, error) {
	if err := s.cfg.History(); err != nil {
		return nil, err
	}
	return s.changeTable(replica.Freeing(ctx), "kv.ctl", r.Header, r.Table, &command.KVSetTable{Table: r.Table, HistoryMs: &r.Ms})
}

// Configure changes any of a table's settings.
func (s *Service) Configure(ctx context.Context, r *dcpb.KVConfigureRequest) (*dcpb.KVChangeReply, error) {
	if err := s.cfg.Spread(); err != nil {
		return nil, err
	}
	c := cmp.Or(r.Settings, &command.KVSetTable{})
	if c.Safeguards != nil {
		return s.setSafeguards(ctx, r.Header, c.Table, c.Safeguards)
	}
	if c.CreateIndex != nil || c.DropIndex != nil {
		return s.changeIndexes(ctx, r.Header, c)
	}
	return s.changeTable(ctx, "kv.ctl", r.Header, c.Table, c)
}

// Drop ends a table.
func (s *Service) Drop(ctx context.Context, r *dcpb.KVDropRequest) (*dcpb.KVChangeReply, error) {
	c := &command.KVDrop{Table: r.Table, OnlyIfEmpty: r.OnlyIfEmpty, Remover: s.removerOf(r.Header, r.Table, r.Remover)}
	return s.changeTable(ctx, "kv.drop", r.Header, r.Table, c)
}

// changeTable is change at a table's home, and returns when all its groups know.
func (s *Service) changeTable(ctx context.Context, name string, h *dcpb.Header, table uint64, op proto.Message) (*dcpb.KVChangeReply, error) {
	res, err := s.request(ctx, name, h, op)
	if err != nil {
		return nil, err
	}
	if res.More { // a drop has only noted its remover
		return nil, dc.Errorf(dc.WrongEpoch, name, "", "some of the table's ranges are in other groups")
	}
	home, _, err := s.admit(name, h)
	if err != nil {
		return nil, err
	}
	return &dcpb.KVChangeReply{Revision: res.Revision}, s.announce(ctx, home, table)
}
