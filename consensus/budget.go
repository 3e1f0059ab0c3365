package consensus

import (
	"sync/atomic"

	"missingos/srv/dc"
)

// A start reads the node's whole log, and all groups wait while entries are cut or moved. So the logs that are kept for
// other members share one budget. Members that do not answer get it divided by awayDivisor.
const (
	maxKeptEntries = 1 << 22
	maxKeptBytes   = 8 * dc.GiB
)

// A logSize is that of one log, or a sum of several.
type logSize struct{ entries, bytes atomic.Int64 }

// sizedLog is a log that knows its size without a walk.
type sizedLog interface {
	Size() (entries, bytes int64, ok bool)
}

// measureLog returns the size of the log, or the last known one if the log is busy.
func (g *Group) measureLog() (entries, bytes int64) {
	known := &g.retention.measured
	if l, ok := g.store.Store.(sizedLog); ok {
		if entries, bytes, ok = l.Size(); ok {
			known.entries.Store(entries)
			known.bytes.Store(bytes)
			return entries, bytes
		}
	}
	return known.entries.Load(), known.bytes.Load()
}

// chargeLog counts this log against the budget if it is kept for another member. Called by the host's watch only.
func (g *Group) chargeLog(kept bool) {
	var entries, bytes int64
	if kept {
		entries, bytes = g.measureLog()
	}
	g.host.kept.entries.Add(entries - g.retention.charged.entries.Swap(entries))
	g.host.kept.bytes.Add(bytes - g.retention.charged.bytes.Swap(bytes))
}

// recountKept forgets the charges of closed groups. Called by the host's watch only.
func (h *Host) recountKept(groups []*Group) {
	if h.kept.entries.Load() == 0 {
		return
	}
	var entries, bytes int64
	for _, g := range groups {
		entries += g.retention.charged.entries.Load()
		bytes += g.retention.charged.bytes.Load()
	}
	h.kept.entries.Store(entries)
	h.kept.bytes.Store(bytes)
}

// logExceeds tells whether so many entries of average size exceed limitBytes, or what the other groups leave of the
// budget divided by divisor.
func (g *Group) logExceeds(entries uint64, limitBytes, divisor int64) bool {
	have, haveBytes := g.measureLog()
	bytes, all, own := haveBytes/max(have, 1)*int64(entries), &g.host.kept, &g.retention.charged
	return bytes > max(limitBytes, g.host.cfg.Timing.TrailingBytes) ||
		all.entries.Load()-own.entries.Load()+int64(entries) > maxKeptEntries/divisor ||
		all.bytes.Load()-own.bytes.Load()+bytes > maxKeptBytes/divisor
}
