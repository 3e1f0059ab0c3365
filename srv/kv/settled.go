package kv

import (
	"bytes"
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replace"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// How reads of many rows wait for prepared transactions (docs/design/commit.md#reads).

// intentWait is how long one call waits for them. It is less than a client waits for an answer.
const intentWait = 2 * time.Second

// A wideRead is a read of many rows of a table.
type wideRead struct {
	op       string
	header   *dcpb.Header
	table    uint64
	at       uint64                 // a revision; 0: now
	wanted   func(key []byte) bool  // the keys whose transactions it waits for; may be nil
	replaced func(replace.Key) bool // the values whose replacement it waits for; may be nil
	keys     [][]byte               // as in viewRows
}

func anyKey([]byte) bool { return true }

// viewSettled is view, at a moment when no prepared transaction can change the result. If new ones keep coming, it
// holds them back until it has its view.
func (s *Service) viewSettled(ctx context.Context, r wideRead, fn func(kv.Rows, *kv.Table) error) error {
	release := func() {}
	defer func() { release() }()
	for round, began := 0, time.Now(); ; round++ {
		open, err := s.tryView(ctx, r, r.at == 0, func(rd kv.Rows, t *kv.Table) error {
			release()
			return fn(rd, t)
		})
		if len(open) == 0 {
			return err
		}
		if release(); round > 1 && time.Since(began) > dc.MaxKVHold+intentWait {
			return dc.Errorf(dc.Unavailable, r.op, "", "transactions that wait for group %s keep locking its rows",
				dc.GroupID(open[0].Coordinator))
		}
		t, err := s.termOf(dc.GroupID(r.header.GetGroup()))
		if err != nil {
			return err
		}
		if round%2 == 1 { // in turns, so that nobody is held back for long because of a coordinator that is down
			release = t.hold(ctx, r.table)
		} else if err := t.awaitIntents(ctx, r.table, open); err != nil {
			return err
		}
	}
}

// tryView either runs fn, or returns the transactions that are in its way, and if asked, such renames.
func (s *Service) tryView(
	ctx context.Context, r wideRead, renames bool, fn func(kv.Rows, *kv.Table) error,
) (open []*command.KVIntent, err error) {
	viewTaken := func() {}
	if r.replaced != nil {
		if viewTaken, err = s.awaitManyWriters(ctx, r.header, r.replaced); err != nil {
			return nil, err
		}
		defer viewTaken()
	}
	err = s.viewRows(ctx, r.op, r.header, r.table, r.keys, func(rd kv.Rows, t *kv.Table) error {
		if viewTaken(); t.Record.Prepared > 0 && r.wanted != nil {
			isLater := func(intent *command.KVIntent) bool { return r.at != 0 && intent.Floor >= r.at }
			open = slices.DeleteFunc(kv.Pending(rd, r.table, r.wanted), isLater)
		}
		if renames && t.Record.Intents > 0 {
			open = append(open, kv.Renaming(rd, r.table, r.wanted)...)
		}
		if len(open) > 0 {
			return nil
		}
		return fn(rd, t)
	})
	return open, err
}

// viewAcknowledged is view, with all transactions that were acknowledged before the call. Later ones may be prepared.
func (s *Service) viewAcknowledged(ctx context.Context, r wideRead, fn func(kv.Rows, *kv.Table) error) error {
	open, err := s.tryView(ctx, r, false, fn)
	if len(open) == 0 {
		return err
	}
	t, err := s.termOf(dc.GroupID(r.header.GetGroup()))
	if err == nil {
		err = t.awaitIntents(ctx, r.table, open)
	}
	if err != nil {
		return err
	}
	r.wanted = nil
	_, err = s.tryView(ctx, r, false, fn)
	return err
}

// viewStat is view for Stat. Only the revision of a table with history or versions is needed to read correctly. Other
// tables are described even while the coordinator of a transaction is down.
func (s *Service) viewStat(ctx context.Context, r *dcpb.KVStatRequest, fn func(kv.Rows, *kv.Table) error) error {
	const op = "kv.stat"
	var failed error
	if r.Settled {
		if err := s.markTime(ctx, op, r.Header, r.Table); err != nil {
			return err
		}
		read := wideRead{op: op, header: r.Header, table: r.Table, wanted: anyKey, keys: noKeys}
		failed = s.viewAcknowledged(ctx, read, fn)
		if failed == nil || dc.KindOf(failed) != dc.Unavailable {
			return failed
		}
	}
	return s.view(ctx, op, r.Header, r.Table, func(rd kv.Rows, t *kv.Table) error {
		if failed != nil && (t.Record.HistoryMs > 0 || t.Record.Versions > 1) {
			return failed
		}
		return fn(rd, t)
	})
}

// awaitIntents returns when some transactions and renames of a table have finished. It holds nobody back.
func (t *term) awaitIntents(ctx context.Context, table uint64, intents []*command.KVIntent) error {
	ctx, cancel := context.WithTimeout(ctx, intentWait)
	defer cancel()
	awaited := map[string]bool{}
	for _, intent := range intents {
		awaited[string(intent.Id)] = true
	}
	for {
		changed := t.queue.nextChange()
		err := t.r.Local(func(rd storage.Reader) error {
			open := append(kv.Prepared(rd), kv.Renaming(rd, table, anyKey)...)
			intents = slices.DeleteFunc(open, func(x *command.KVIntent) bool { return !awaited[string(x.Id)] })
			return nil
		})
		if err != nil || len(intents) == 0 {
			return err
		}
		select {
		case <-changed:
		case <-t.ended:
			return t.deposed()
		case <-ctx.Done():
			return stillLocked(ctx, intents[0])
		}
	}
}

// scanRead describes a scan. It goes by whole rows and includes the bounds, since a rename moves all below its key.
func scanRead(op string, r *dcpb.KVScanRequest) wideRead {
	prefix, from := dc.Route(r.Prefix, false), dc.Route(r.From, false)
	wanted := func(key []byte) bool {
		return bytes.HasPrefix(key, prefix) && dc.CompareKeys(from, key) <= 0 &&
			(len(r.To) == 0 || dc.CompareKeys(key, r.To) <= 0)
	}
	return wideRead{op, r.Header, r.Table, r.At, wanted, readByScan(r), nil}
}

// viewListed is view for List. A directory is a part of one row.
func (s *Service) viewListed(ctx context.Context, r *dcpb.KVListRequest, fn func(kv.Rows, *kv.Table) error) error {
	const op = "kv.list"
	if len(r.Dir) == 0 {
		return s.viewSettled(ctx, wideRead{op, r.Header, r.Table, r.At, anyKey, nil, nil}, fn)
	}
	release, err := s.awaitRows(ctx, dc.GroupID(r.Header.GetGroup()), func() rowSet { return rowsOf(r.Table, r.Dir) })
	if err != nil {
		return err
	}
	defer release()
	return s.viewRows(ctx, op, r.Header, r.Table, nil, fn)
}

// viewGets is view for Gets. The gets of different callers share a batch, and none waits for the rows of another.
func (s *Service) viewGets(ctx context.Context, r *dcpb.KVGetsRequest, fn func(kv.Rows, *kv.Table) error) error {
	const op = "kv.get"
	keys := r.Keys[:min(len(r.Keys), dc.MaxConvoy)]
	if !r.Settled {
		return s.viewFor(ctx, op, r, keys, fn)
	}
	isNamed := func(key []byte) bool { // a lock is on a row with all its columns
		row := dc.Route(key, false)
		return slices.ContainsFunc(keys, func(named []byte) bool { return bytes.Equal(dc.Route(named, false), row) })
	}
	read := wideRead{op: op, header: r.Header, table: r.Table, wanted: isNamed, keys: keys}
	if r.Values {
		read.replaced = func(k replace.Key) bool { return k.Table == r.Table && isNamed([]byte(k.Name)) }
	}
	return s.viewSettled(ctx, read, func(rd kv.Rows, t *kv.Table) error {
		for _, key := range keys {
			if err := t.Readable(op, key); err != nil && kv.CheckKey(op, key) == nil {
				return err
			}
		}
		return fn(rd, t)
	})
}
