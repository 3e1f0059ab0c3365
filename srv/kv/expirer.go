package kv

import (
	"bytes"
	"context"
	"maps"
	"math"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// The removal of expired rows. The index of expiries is in the order of time, so the leader reads ahead in it, and
// lets the tables that it finds there take turns.

const (
	// A table's turn removes up to expireEntries rows, and so does a command. Their keys fit into dc.MaxCommandBytes.
	expireEntries = 384
	// Each round reads this many entries ahead, and a turn passes over as many of other tables.
	surveyEntries = 1 << 15
)

// An indexPosition is before the entries of a time, or after one of them.
type indexPosition struct {
	atMs  int64
	after []byte
}

// A backlog says where in the index the due entries of a table are.
type backlog struct {
	from   indexPosition
	lastMs int64
}

// An expirer has the backlogs of all entries up to a position. It never reads behind them, where the deleted entries
// would slow it down. The zero value starts at the beginning.
type expirer struct {
	surveyed indexPosition
	backlogs map[uint64]*backlog
}

// expire removes some due rows of each table, and returns when the next is due. What comes meanwhile is heard of by
// applied.
func (t *term) expire(ctx context.Context, _ uint64) (nextMs int64, err error) {
	if t.cfg.Formats.Check(dc.Format016) != nil {
		return t.expireInOrder(ctx)
	}
	var entries [][]byte
	addedMs, nowMs := t.nextExpiry.takeAdded(), t.r.Clock()
	err = t.r.Local(func(rd storage.Reader) error {
		nextMs = t.expirer.survey(rd, addedMs, nowMs)
		entries = t.expirer.takeTurns(rd)
		return nil
	})
	for err == nil && len(entries) > 0 {
		var res *command.KVResult
		res, err = t.do(ctx, &command.KVExpire{Entries: entries[:min(len(entries), expireEntries)]})
		entries = entries[res.GetEntries():]
	}
	if err != nil {
		t.expirer = expirer{}
		return 0, err
	}
	if len(t.expirer.backlogs) > 0 {
		nextMs = min(nextMs, nowMs)
	}
	if t.nextExpiry.raise(nextMs); nextMs == math.MaxInt64 {
		return 0, nil
	}
	return nextMs, nil
}

// expireInOrder is expire before format 0.16, when a command takes the first entries that are due.
func (t *term) expireInOrder(ctx context.Context) (nextMs int64, err error) {
	t.nextExpiry.takeAdded()
	err = t.r.Local(func(rd storage.Reader) error {
		nextMs = kv.NextExpiry(rd)
		return nil
	})
	if err != nil {
		return 0, err
	}
	if t.expirer = (expirer{}); nextMs == 0 {
		t.nextExpiry.raise(math.MaxInt64)
		return 0, nil
	}
	if t.nextExpiry.raise(nextMs); nextMs <= t.r.Clock() {
		_, err = t.do(ctx, &command.KVExpire{})
	}
	return nextMs, err
}

// survey adds entries that are due to the backlogs, and returns the time of the first that it has not; math.MaxInt64
// if there is none. Entries from addedMs on may be new.
func (x *expirer) survey(rd storage.Reader, addedMs, nowMs int64) (nextMs int64) {
	if x.backlogs == nil {
		x.backlogs = map[uint64]*backlog{}
	}
	if addedMs <= x.surveyed.atMs {
		x.surveyed = indexPosition{atMs: addedMs}
	}
	read := 0
	for e := range kv.ExpiryEntries(rd, x.surveyed.atMs, x.surveyed.after) {
		if read++; e.AtMs > nowMs || read > surveyEntries {
			return e.AtMs
		}
		b := x.backlogs[e.Table]
		if b == nil {
			b = &backlog{from: indexPosition{atMs: e.AtMs}}
			x.backlogs[e.Table] = b
		} else if e.AtMs < b.from.atMs || bytes.Compare(e.Key, b.from.after) <= 0 {
			b.from = indexPosition{atMs: e.AtMs}
		}
		b.lastMs = max(b.lastMs, e.AtMs)
		x.surveyed = indexPosition{e.AtMs, append(x.surveyed.after[:0], e.Key...)}
	}
	return math.MaxInt64
}

// takeTurns takes the first entries of each backlog.
func (x *expirer) takeTurns(rd storage.Reader) (entries [][]byte) {
	for _, table := range slices.Sorted(maps.Keys(x.backlogs)) {
		some, more := x.backlogs[table].take(rd, table)
		if entries = append(entries, some...); !more {
			delete(x.backlogs, table)
		}
	}
	return entries
}

func (b *backlog) take(rd storage.Reader, table uint64) (entries [][]byte, more bool) {
	read := 0
	for e := range kv.ExpiryEntries(rd, b.from.atMs, b.from.after) {
		if e.AtMs > b.lastMs {
			break
		}
		if read++; len(entries) == expireEntries || read > surveyEntries {
			return entries, true
		}
		if b.from = (indexPosition{e.AtMs, append(b.from.after[:0], e.Key...)}); e.Table == table {
			entries = append(entries, bytes.Clone(e.Key))
		}
	}
	return entries, false
}
