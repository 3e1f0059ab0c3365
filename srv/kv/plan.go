package kv

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"time"

	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// calm is how long a range stays after it was split off or moved before it is merged.
const calm = time.Minute

// A survey is what the leader of one group decides by, about one table. Its methods are pure.
//
// Nothing undoes what another did: a range splits above its size and merges below a quarter of it; it is moved for size only above that quarter, and
// for load only from a group above the table's load, while a merge needs less than a tenth of that.
type survey struct {
	self     uint64
	nowMs    int64
	settings *command.KVSetTable
	ranges   []*dcpb.KVRangeInfo // all, in order
}

func bytesOf(g *dcpb.KVRangeInfo) float64 { return float64(g.Bytes) }
func loadOf(g *dcpb.KVRangeInfo) float64  { return g.Load }

// sum adds up something of the ranges in a group.
func (v *survey) sum(group uint64, of func(*dcpb.KVRangeInfo) float64) (sum float64) {
	for _, g := range v.ranges {
		if g.Group == group {
			sum += of(g)
		}
	}
	return sum
}

// groups counts those that have a range.
func (v *survey) groups() int {
	seen := map[uint64]bool{}
	for _, g := range v.ranges {
		seen[g.Group] = true
	}
	return len(seen)
}

// leaving tells whether a range of this group is on its way.
func (v *survey) leaving() bool {
	return slices.ContainsFunc(v.ranges, func(g *dcpb.KVRangeInfo) bool { return g.Leaving && g.Group == v.self })
}

// unmeasured tells whether another group has got a range so lately that its load there is not known.
func (v *survey) unmeasured(group uint64) bool {
	return group != v.self && slices.ContainsFunc(v.ranges, func(g *dcpb.KVRangeInfo) bool {
		return g.Group == group && v.nowMs-g.ChangedMs < 2*loadWindow.Milliseconds()
	})
}

func (v *survey) hot() bool { return v.sum(v.self, loadOf) > float64(v.settings.GetRangeLoad()) }

func (v *survey) heavy() bool { return v.sum(v.self, bytesOf) > 2*float64(v.settings.GetRangeBytes()) }

func (v *survey) cold(load float64) bool { return load < float64(v.settings.GetRangeLoad())/10 }

// lightest finds the group that has least of something, and how much more this one has. Of equals it takes the first.
func (v *survey) lightest(groups []uint64, of func(*dcpb.KVRangeInfo) float64) (group uint64, more float64) {
	group = slices.MinFunc(groups, func(a, b uint64) int { return cmp.Compare(v.sum(a, of), v.sum(b, of)) })
	return group, v.sum(v.self, of) - v.sum(group, of)
}

// shedLoad finds the own range whose move evens out the load best. If no range is fit for that, it gives the busiest and no target: that is to be split.
func (v *survey) shedLoad(groups []uint64) (g *dcpb.KVRangeInfo, target uint64) {
	target, more := v.lightest(append(slices.DeleteFunc(slices.Clone(groups), v.unmeasured), v.self), loadOf)
	if more < v.sum(v.self, loadOf)/3 {
		return nil, 0
	}
	own := slices.DeleteFunc(slices.Clone(v.ranges), func(g *dcpb.KVRangeInfo) bool { return g.Group != v.self })
	off := func(g *dcpb.KVRangeInfo) float64 { return math.Abs(g.Load - more/2) }
	if g = slices.MinFunc(own, func(a, b *dcpb.KVRangeInfo) int { return cmp.Compare(off(a), off(b)) }); g.Load > 0 && g.Load < more*0.7 {
		return g, target
	}
	return slices.MaxFunc(own, func(a, b *dcpb.KVRangeInfo) int { return cmp.Compare(a.Load, b.Load) }), 0
}

// shedBytes finds the largest own range that is at rest and whose move makes sizes more even.
func (v *survey) shedBytes(groups []uint64) (best *dcpb.KVRangeInfo, target uint64) {
	target, more := v.lightest(groups, bytesOf)
	for _, g := range v.ranges {
		if g.Group == v.self && v.cold(g.Load) && g.Bytes >= v.settings.GetRangeBytes()/4 && bytesOf(g) <= more/2 && g.Bytes > best.GetBytes() {
			best = g
		}
	}
	return best, target
}

// neighbours finds two ranges, one of them this group's, that the leader parted and that are small and at rest; and when they may be merged.
func (v *survey) neighbours() (left, right *dcpb.KVRangeInfo, atMs int64) {
	for i := 1; i < len(v.ranges); i++ {
		l, r := v.ranges[i-1], v.ranges[i]
		if !r.Auto || l.Group != v.self && r.Group != v.self || l.Bytes+r.Bytes >= v.settings.GetRangeBytes()/4 || !v.cold(l.Load+r.Load) {
			continue
		}
		if at := max(l.ChangedMs, r.ChangedMs) + calm.Milliseconds(); left == nil || at < atMs {
			left, right, atMs = l, r, at
		}
	}
	return left, right, atMs
}

// evenSplit finds the row that parted a range's operations best in one window, if it did so fairly in the next, too. So there is none where keys only
// grow, or one row has all the load.
func evenSplit(g *kv.Range, w windows) (best []byte) {
	in := func(rows [][]byte) [][]byte {
		rows = slices.DeleteFunc(slices.Clone(rows), func(row []byte) bool { return !g.Span().Has(row) })
		slices.SortFunc(rows, bytes.Compare)
		return rows
	}
	before, last := in(w.before.rows), in(w.last.rows)
	skew := func(rows [][]byte, at []byte) float64 {
		left, _ := slices.BinarySearchFunc(rows, at, bytes.Compare)
		return math.Abs(float64(left)/float64(len(rows)) - 0.5)
	}
	least := 0.3
	for _, row := range before {
		if s := max(skew(before, row), skew(last, row)); len(last) > 0 && s < least && !g.Joins(row) {
			best, least = row, s
		}
	}
	return best
}
