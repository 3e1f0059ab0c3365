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
// has all groups, and a move makes room nowhere.
func (v *survey) heavy(inodes []int64) (from []int, to int) {
	groups := v.ranked(func(g int) float64 { return float64(inodes[g]) })
	i := slices.IndexFunc(groups, func(g int) bool { return v.peak(g) < v.busy })
	if i < 0 || v.nodes() <= file.Replicas {
		return nil, 0
	}
	to = groups[i]
	for _, g := range slices.Backward(groups) {
		if gap := inodes[g] - inodes[to]; gap >= v.large && gap >= inodes[g]/uneven {
			from = append(from, g)
		}
	}
	return from, to
}

// shedSize finds the quiet slot that best evens out the sizes of two groups.
func (v *survey) shedSize(from, to int, gap int64, inodes map[uint16]int64) (shift, bool) {
	slots := map[uint16]float64{}
	for slot, n := range inodes {
		if _, load := v.slotSpan(from, slot); load < v.busy*quiet && !slices.Contains(v.warm, slot) {
			slots[slot] = float64(n)
		}
	}
	slot, ok := v.fittest(slots, float64(gap), leastSize)
	return shift{slot, from, to, "size"}, ok
}
