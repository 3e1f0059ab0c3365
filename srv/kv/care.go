package kv

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

const (
	// planEvery is how often the ranges of a table that is in use are looked at; other groups are asked once a loadWindow.
	planEvery = time.Second
	// replicas of a kv group. With no more nodes than that every node has every group, and moving a range makes room nowhere.
	replicas = 3
)

// A stuckRange is one that is too large and has no place to be split at.
type stuckRange struct{ table, id uint64 }

// plan is the chore that splits, merges and moves the ranges of a table, one change at a time.
func (t *term) plan(ctx context.Context, table uint64) (againMs int64, err error) {
	busy, counting := t.traffic.roll(table)
	if busy {
		againMs = t.in(planEvery)
	}
	var record *command.KVTable
	v := &survey{self: uint64(t.r.Group()), nowMs: t.r.Clock()}
	err = t.local(table, func(_ kv.Rows, open *kv.Table) {
		record, v.settings, v.ranges = open.Record, kv.Settings(open.Record), rangeInfos(t.r.Group(), open, t.traffic.of(table).last)
	})
	if err != nil || !record.GetAuto() || t.cfg.Spread() != nil {
		return againMs, err
	}
	if did, err := t.splitLarge(ctx, table, v, record.Hashed); did || err != nil {
		return t.r.Clock(), err
	}
	if counting || len(v.ranges) == 0 {
		return againMs, nil
	}
	if record.Edition > 0 {
		if v.ranges, err = t.cfg.Peers.Survey(ctx, dc.GroupID(cmp.Or(record.Home, v.self)), table); err != nil {
			return 0, err
		}
	}
	next, err := t.reshape(ctx, table, v)
	if errors.Is(err, dc.Again) || errors.Is(err, dc.WrongEpoch) || errors.Is(err, dc.Conflict) { // something else happens to the range
		next, err = t.in(loadWindow), nil
	}
	if busy {
		return againMs, err
	}
	return next, err
}

// reshape makes the one change that a survey calls for, if any, and tells when to look again if nobody uses the table.
func (t *term) reshape(ctx context.Context, table uint64, v *survey) (againMs int64, err error) {
	if wait := t.mover.restAfterFailure(table); wait > 0 {
		return t.in(wait), nil
	}
	if (v.hot() || v.heavy()) && t.cfg.Peers != nil {
		if v.leaving() {
			return t.in(planEvery), nil
		}
		if did, err := t.shed(ctx, table, v); did || err != nil {
			return t.in(planEvery), err
		}
	}
	switch left, right, at := v.neighbours(); {
	case left == nil || at > v.nowMs:
		return at, nil
	case left.Group != right.Group:
		return t.in(planEvery), t.cfg.Peers.AskMove(ctx, table, right.Start, dc.GroupID(right.Group), dc.GroupID(left.Group))
	default:
		return t.r.Clock(), t.reshapeBy(ctx, "merged", table, right.Start, &command.KVMerge{Table: table, Key: right.Start, Auto: true})
	}
}

// shed gives some of a table's load or size to another group, or does what must come before that.
func (t *term) shed(ctx context.Context, table uint64, v *survey) (did bool, err error) {
	whole, err := t.cfg.Peers.Groups(ctx, 0)
	if err != nil || !v.hot() && whole.Nodes <= replicas {
		return false, err
	}
	if whole, err = t.cfg.Peers.Groups(ctx, v.groups()+1); err != nil || len(whole.Groups) == 0 {
		return whole.GetComing(), err
	}
	turn := rand.N(len(whole.Groups)) // so that not all tables, nor all tries, go to the same one
	groups := slices.Concat(whole.Groups[turn:], whole.Groups[:turn])
	var g *dcpb.KVRangeInfo
	var target uint64
	if v.hot() {
		if g, target = v.shedLoad(groups); g != nil && target == 0 {
			if did, err := t.splitBusy(ctx, table, g.Start); did || err != nil {
				return did, err
			}
			g = nil
		}
	}
	if g == nil && v.heavy() && whole.Nodes > replicas {
		g, target = v.shedBytes(groups)
	}
	if g == nil {
		return whole.Coming, nil
	}
	t.mover.ask(&move{table: table, route: g.Start, target: target, done: make(chan struct{})})
	return true, nil
}

// splitLarge splits a range that has outgrown its size, in the middle or beside the rows that transactions join. One that cannot be split is tried again when it has grown by a quarter.
func (t *term) splitLarge(ctx context.Context, table uint64, v *survey, hashed bool) (did bool, err error) {
	for _, g := range v.ranges {
		id := stuckRange{table, g.Id}
		if hashed || g.Leaving || g.Bytes <= max(v.settings.GetRangeBytes(), t.stuck[id]) {
			continue
		}
		did, err := t.split(ctx, table, g.Start, func(in *kv.Range, row []byte, before uint64) bool {
			return before >= g.Bytes/2 && !in.Joins(row) || before >= v.settings.GetRangeBytes()/4 && bytes.Equal(row, in.JoinedFrom)
		})
		if !did && err == nil && t.cfg.Formats.Check(dc.Format012) == nil { // transactions may span ranges
			middle := func(_ *kv.Range, _ []byte, before uint64) bool { return before >= g.Bytes/2 }
			did, err = t.split(ctx, table, g.Start, middle)
		}
		if did || err != nil && !errors.Is(err, dc.TooLarge) {
			return did, err
		}
		t.stuck[id] = g.Bytes + g.Bytes/4
		t.cfg.Log.Warn(
			"cannot split a large range: it is one row, transactions join its rows, or the group has too many ranges",
			"table", table, "start", string(g.Start), "bytes", g.Bytes)
	}
	return false, nil
}

// splitBusy splits a range where that parts its load.
func (t *term) splitBusy(ctx context.Context, table uint64, start []byte) (did bool, err error) {
	var at []byte
	err = t.local(table, func(_ kv.Rows, open *kv.Table) {
		if !open.Record.Hashed {
			at = evenSplit(open.RangeAt(start), t.traffic.of(table))
		}
	})
	if err != nil || at == nil {
		return false, err
	}
	return t.split(ctx, table, start, func(in *kv.Range, row []byte, _ uint64) bool { return bytes.Compare(row, at) >= 0 && !in.Joins(row) })
}

// split divides the range that begins at start before the first row, but its first, that here agrees to; before is the bytes up to that.
func (t *term) split(ctx context.Context, table uint64, start []byte, here func(in *kv.Range, row []byte, before uint64) bool) (did bool, err error) {
	c := &command.KVSplit{Table: table, Auto: true}
	err = count(ctx, c, func(last []byte, add func(kv.Entry) bool) error {
		return t.local(table, func(rd kv.Rows, open *kv.Table) {
			in := open.RangeAt(start)
			for e := range kv.Scan(rd, table, kv.ScanSpec{From: start, To: in.End, After: last}) {
				if row := open.Route(e.Key); last != nil && !bytes.Equal(row, open.Route(last)) && here(in, row, c.Bytes) {
					c.Key = row
					return
				}
				if last = e.Key; !add(e) {
					return
				}
			}
		})
	})
	if err != nil || c.Key == nil {
		return false, err
	}
	err = t.reshapeBy(ctx, "split", table, c.Key, c)
	return err == nil, err
}

func (t *term) reshapeBy(ctx context.Context, what string, table uint64, at []byte, c proto.Message) error {
	_, err := t.do(ctx, c)
	if err == nil {
		t.cfg.Log.Info("ranges changed", "how", what, "group", t.r.Group().String(), "table", table, "at", string(at))
	}
	return err
}
