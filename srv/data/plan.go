package data

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"missingos/srv/dc/file"
)

// planLooks is in how many looks in a row something must be so before the planner acts on it.
const planLooks = 4

// A glance is what one of the planner's looks has seen.
type glance struct {
	nodes int                  // that are up, have room and do not drain
	loads []map[uint16]float64 // calls a second, by group and slot
}

// A survey is what the planner decides by (docs/design/files.md#planner). Its methods are pure.
//
// While loads and sizes stay, moves come to an end: each leaves two groups more even than they were, one for load takes a slot that has some, and one for size a
// slot that has less than any such. Load that comes and goes would have the two rules undo each other, were it not for warm.
type survey struct {
	glances []glance // planLooks of them, of the same groups
	busy    float64  // see PlannerConfig
	large   int64
	full    int64    // 0 while the format has no splits: sizes are then only evened out
	resting []uint16 // slots that stay where they are
	warm    []uint16 // slots that were in use not long ago, and do not move for size
}

// A shift is a move that is called for.
type shift struct {
	slot     uint16
	from, to int
	why      string
}

// A group is uneven with another if the difference is this part of what it has.
const uneven = 3

// A slot moves if it has at most mostShed of the difference, for more would only turn that round; and at least a part that makes it pay.
const mostShed, leastLoad, leastSize = 0.7, 0.1, 0.01

// quiet is the part of busy that the least slot has which moves for load.
const quiet = leastLoad / uneven

// A split takes one splitPart-th of what fills a group. A slot with more than one movedPart-th does not move for size.
const splitPart, movedPart = 8, 4

// nodes is how many there have been throughout.
func (v *survey) nodes() int {
	return slices.MinFunc(v.glances, func(a, b glance) int { return cmp.Compare(a.nodes, b.nodes) }).nodes
}

// groupsWanted is so many that each could have its machines to itself.
func (v *survey) groupsWanted() int { return min(max(v.nodes()/file.Replicas, 1), file.MaxGroups) }

// total adds in the order of the slots, for the same sum each time.
func total(loads map[uint16]float64) (sum float64) {
	for _, slot := range slices.Sorted(maps.Keys(loads)) {
		sum += loads[slot]
	}
	return sum
}

// span gives the least and the most that something of a group has been.
func (v *survey) span(group int, of func(map[uint16]float64) float64) (least, most float64) {
	least = math.Inf(1)
	for _, g := range v.glances {
		x := of(g.loads[group])
		least, most = min(least, x), max(most, x)
	}
	return least, most
}

func (v *survey) steady(group int) float64 { least, _ := v.span(group, total); return least }
func (v *survey) peak(group int) float64   { _, most := v.span(group, total); return most }

func (v *survey) slotSpan(group int, slot uint16) (least, most float64) {
	return v.span(group, func(loads map[uint16]float64) float64 { return loads[slot] })
}

// inUse lists the slots that have had enough load throughout to be moved for it.
func (v *survey) inUse() (slots []uint16) {
	for group, loads := range v.glances[0].loads {
		for _, slot := range slices.Sorted(maps.Keys(loads)) {
			if least, _ := v.slotSpan(group, slot); least >= v.busy*quiet {
				slots = append(slots, slot)
			}
		}
	}
	return slots
}

// fittest finds the slot that has nearest to half of a difference between two groups, and at least a part of it.
func (v *survey) fittest(slots map[uint16]float64, gap, least float64) (best uint16, ok bool) {
	off := math.Inf(1)
	for _, slot := range slices.Sorted(maps.Keys(slots)) {
		if slot == file.Root.Slot() || slices.Contains(v.resting, slot) {
			continue
		}
		if part := slots[slot] / gap; part >= least && part <= mostShed && math.Abs(part-0.5) < off {
			best, off, ok = slot, math.Abs(part-0.5), true
		}
	}
	return best, ok
}

// ranked gives the groups' numbers, those with the least of something first.
func (v *survey) ranked(by func(group int) float64) []int {
	groups := make([]int, len(v.glances[0].loads))
	for i := range groups {
		groups[i] = i
	}
	slices.SortStableFunc(groups, func(a, b int) int { return cmp.Compare(by(a), by(b)) })
	return groups
}

// shedLoad finds the slot that best evens out the idlest group and the busiest which has one that is fit for that.
func (v *survey) shedLoad() (shift, bool) {
	to := v.ranked(v.peak)[0]
	for _, from := range slices.Backward(v.ranked(v.steady)) {
		gap := v.steady(from) - v.peak(to)
		if v.steady(from) < v.busy || gap < v.steady(from)/uneven {
			break
		}
		slots := map[uint16]float64{}
		for slot := range v.glances[0].loads[from] {
			slots[slot], _ = v.slotSpan(from, slot)
		}
		if slot, ok := v.fittest(slots, gap, leastLoad); ok {
			return shift{slot, from, to, "load"}, true
		}
	}
	return shift{}, false
}

// heavy finds the smallest group that is not busy, and those that have too many more inodes, the largest first. With no more nodes than a group has replicas, each
// has all groups, and a move makes room nowhere: then only a group that is more than full counts.
func (v *survey) heavy(inodes []int64) (from []int, to int) {
	groups := v.ranked(func(g int) float64 { return float64(inodes[g]) })
	i := slices.IndexFunc(groups, func(g int) bool { return v.peak(g) < v.busy })
	if largest := groups[len(groups)-1]; v.full > 0 && inodes[largest] > 2*v.full {
		i = 0 // even a busy one, or a cluster that is always busy would never relieve it
	}
	if i < 0 {
		return nil, 0
	}
	to = groups[i]
	for _, g := range slices.Backward(groups) {
		worthwhile := v.nodes() > file.Replicas || v.full > 0 && inodes[g] > v.full
		if gap := inodes[g] - inodes[to]; worthwhile && gap >= v.large && gap >= inodes[g]/uneven {
			from = append(from, g)
		}
	}
	return from, to
}

// shedSize finds the quiet slot that best evens out the sizes of two groups.
func (v *survey) shedSize(from, to int, gap int64, inodes map[uint16]int64) (shift, bool) {
	slots := map[uint16]float64{}
	for slot, n := range inodes {
		if v.full > 0 && n > v.full/movedPart {
			continue
		}
		if _, load := v.slotSpan(from, slot); load < v.busy*quiet && !slices.Contains(v.warm, slot) {
			slots[slot] = float64(n)
		}
	}
	least := leastSize
	if v.full > 0 && gap > v.full { // or no slot that may move would count beside a very large gap
		least *= float64(v.full) / float64(gap)
	}
	slot, ok := v.fittest(slots, float64(gap), least)
	return shift{slot, from, to, "size"}, ok
}

// weight is [file.Weight], or only the inodes while a leader of 0.13 may not tell the bytes of its slots.
func (v *survey) weight(inodes, sizeBytes int64) int64 {
	if v.full == 0 {
		return inodes
	}
	return file.Weight(inodes, sizeBytes)
}

// needsGroup tells whether the groups are more than full on average.
func (v *survey) needsGroup(weights []int64) bool {
	sum := int64(0)
	for _, w := range weights {
		sum += w
	}
	return v.full > 0 && len(weights) < file.MaxGroups && sum > v.full*int64(len(weights))
}

// toSplit finds the largest slot, if a split of it would narrow the gap between two groups. It may be in use if it
// is too large to move, since its oldest files probably are not.
func (v *survey) toSplit(gap int64, weights map[uint16]int64) (largest uint16, ok bool) {
	part := v.full / splitPart
	if part == 0 || gap < 2*part {
		return 0, false
	}
	most := part
	for _, slot := range slices.Sorted(maps.Keys(weights)) {
		stays := slices.Contains(v.resting, slot) || slices.Contains(v.warm, slot) && weights[slot] <= v.full/movedPart
		if weights[slot] > most && !stays {
			largest, most, ok = slot, weights[slot], true
		}
	}
	return largest, ok
}
