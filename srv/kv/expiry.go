package kv

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// How reads leave out the rows that have expired (docs/design/tables.md#expiry). expirer.go removes them.

// noKeys is for a read that shows no row of the present.
var noKeys = [][]byte{}

// nextExpiry is a time before which no entry of the index of expiries is due. The zero value says that some may be.
type nextExpiry struct {
	atMs atomic.Int64 // written under mu

	mu      sync.Mutex
	addedMs int64 // the earliest entry that was added since takeAdded
}

func (n *nextExpiry) lower(atMs int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.addedMs = min(n.addedMs, atMs)
	n.atMs.Store(min(n.atMs.Load(), atMs))
}

// takeAdded comes before the index is read, and raise after that, with the first entry that is left.
func (n *nextExpiry) takeAdded() (atMs int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	atMs, n.addedMs = n.addedMs, math.MaxInt64
	return atMs
}

func (n *nextExpiry) raise(atMs int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.atMs.Store(min(n.addedMs, atMs))
}

// anyDue returns the present time, and whether a row of the group may have expired without being removed.
func (t *term) anyDue() (nowMs int64, due bool) {
	nextMs := t.nextExpiry.atMs.Load()
	if nextMs == math.MaxInt64 {
		return 0, false
	}
	nowMs = t.r.Clock()
	return nowMs, nextMs <= nowMs && t.cfg.Formats.Check(dc.Format016) == nil
}

// viewRows is view without any of the keys that had expired when it was called. With nil that holds for all rows.
func (s *Service) viewRows(
	ctx context.Context, op string, h *dcpb.Header, table uint64, keys [][]byte, fn func(kv.Rows, *kv.Table) error,
) error {
	t, err := s.admitTerm(ctx, op, h)
	if err != nil {
		return err
	}
	return t.viewCurrent(ctx, t.r.View, table, keys, withTable(op, table, fn))
}

// viewCurrent runs fn in a view whose time is recent enough for some keys, as in viewRows. The leader's own clock must
// not decide that a row is gone: a command with an earlier time may be about to renew it, and the next leader's clock
// may be behind. So the time goes through the log first.
func (t *term) viewCurrent(
	ctx context.Context, view func(context.Context, func(storage.Reader) error) error, table uint64, keys [][]byte,
	fn func(storage.Reader) error,
) error {
	nowMs, due := t.anyDue()
	if !due {
		return view(ctx, fn)
	}
	lags := false
	err := view(ctx, func(rd storage.Reader) error {
		if lags = kv.LagsBehind(rd, table, keys, nowMs); lags {
			return nil
		}
		return fn(rd)
	})
	if err != nil || !lags {
		return err
	}
	if err := t.barrier(ctx); err != nil {
		return err
	}
	return view(ctx, fn)
}

// markTime comes before a table's revision is handed out. A read as of that revision must lack what has expired by now.
func (s *Service) markTime(ctx context.Context, op string, h *dcpb.Header, table uint64) error {
	t, err := s.admitTerm(ctx, op, h)
	if err != nil {
		return err
	}
	nowMs, lags := t.anyDue()
	if lags {
		err = t.r.Local(func(rd storage.Reader) error {
			lags = kv.HistoryLagsBehind(rd, table, nowMs)
			return nil
		})
	}
	if err == nil && lags {
		_, err = t.do(ctx, &command.KVAdvance{Table: table})
	}
	return err
}

// timeLeft is for how long a row that expires at a time is certainly present. The clock counts whole milliseconds.
func (t *term) timeLeft(endMs int64) time.Duration {
	return time.Duration(endMs-t.r.Clock()-1) * time.Millisecond
}

// checkExpiries checks a request that says when rows expire.
func (s *Service) checkExpiries(op string, h *dcpb.Header, expiresMs ...int64) error {
	r, _, err := s.admit(op, h)
	if err != nil {
		return err
	}
	if err := s.cfg.Formats.Check(dc.Format016); err != nil { // the client has seen the gate open, and tries again
		return dc.Errorf(dc.Unavailable, op, "", "%v", err)
	}
	latestMs := r.Clock() + dc.MaxKVTTL.Milliseconds()
	for _, atMs := range expiresMs {
		if atMs < 0 || atMs > latestMs {
			return dc.Errorf(dc.Invalid, op, "", "a row must expire within %s (MaxKVTTL)", dc.MaxKVTTL)
		}
	}
	return nil
}
