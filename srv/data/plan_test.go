package data

import (
	"testing"

	"pgregory.net/rapid"
)

type loads = []map[uint16]float64

// surveyOf has the given looks, and the last of them for the rest.
func surveyOf(nodes int, looks ...loads) *survey {
	v := &survey{busy: 1000, large: 1000}
	for i := range planLooks {
		v.glances = append(v.glances, glance{nodes, looks[min(i, len(looks)-1)]})
	}
	return v
}

func TestGroupsWanted(t *testing.T) {
	for nodes, want := range map[int]int{0: 1, 1: 1, 3: 1, 5: 1, 6: 2, 8: 2, 9: 3, 1000: 64} {
		if got := surveyOf(nodes, loads{nil}).groupsWanted(); got != want {
			t.Errorf("%d nodes: got %d, want %d", nodes, got, want)
		}
	}
}

func TestWhichSlotMovesForLoad(t *testing.T) {
	hot := loads{nil, {1: 900, 65: 500, 129: 100}, {2: 100}}
	for _, tc := range []struct {
		name    string
		looks   []loads
		resting []uint16
		want    shift
	}{
		{name: "idle", looks: []loads{{nil, nil}}},
		{name: "the nearest to half the gap", looks: []loads{hot}, want: shift{1, 1, 0, "load"}},
		{name: "or the next if that rests", looks: []loads{hot}, resting: []uint16{1}, want: shift{65, 1, 0, "load"}},
		{name: "but none that would not pay", looks: []loads{hot}, resting: []uint16{1, 65}},
		{name: "uneven and not busy", looks: []loads{{nil, {1: 450, 65: 450}}}},
		{name: "busy and nearly even", looks: []loads{{{64: 1500}, {1: 1750, 65: 250}}}},
		{name: "a burst", looks: []loads{{nil, nil, nil}, hot}},
		{name: "the other was busy a moment ago", looks: []loads{{{64: 2000}, hot[1]}, {nil, hot[1]}}},
		{name: "load that wanders", looks: []loads{{nil, {1: 800, 65: 800}}, {nil, {129: 800, 193: 800}}}},
		{name: "one hot directory", looks: []loads{{nil, {1: 5000}}}},
		{name: "hides no other group", looks: []loads{{nil, {1: 5000}, {2: 600, 66: 600}}}, want: shift{2, 2, 0, "load"}},
		{name: "slot 0 stays", looks: []loads{{{0: 1000, 64: 300}, nil}}, want: shift{64, 0, 1, "load"}},
	} {
		v := surveyOf(6, tc.looks...)
		v.resting = tc.resting
		if got, _ := v.shedLoad(); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}

// next is what the planner would move, if slots had those sizes.
func next(v *survey, sizes []map[uint16]int64) (shift, bool) {
	if m, ok := v.shedLoad(); ok {
		return m, true
	}
	inodes := make([]int64, len(sizes))
	for g, slots := range sizes {
		for _, n := range slots {
			inodes[g] += n
		}
	}
	heavy, to := v.heavy(inodes)
	for _, from := range heavy {
		if m, ok := v.shedSize(from, to, inodes[from]-inodes[to], sizes[from]); ok {
			return m, true
		}
	}
	return shift{}, false
}

func TestWhichSlotMovesForSize(t *testing.T) {
	type sizes = []map[uint16]int64
	idle, large := loads{nil, nil, nil}, sizes{{0: 100}, {1: 9000, 65: 3000, 129: 500}, {2: 200}}
	for _, tc := range []struct {
		name  string
		nodes int
		loads loads
		sizes sizes
		want  shift
	}{
		{"the nearest to half the gap", 4, idle, large, shift{65, 1, 0, "size"}},
		{"every node has every group", 3, idle, large, shift{}},
		{"not one that is used", 4, loads{nil, {1: 100, 65: 100}, nil}, large, shift{129, 1, 0, "size"}},
		{"not to a busy group", 4, loads{{0: 2000}, nil, nil}, large, shift{65, 1, 2, "size"}},
		{"too small to matter", 4, idle, sizes{nil, {1: 400, 65: 400}, nil}, shift{}},
		{"nearly even", 4, idle, sizes{{0: 9000}, {1: 11_000, 65: 1000}, {2: 9000}}, shift{}},
		{"an old tree hides no other group", 4, idle, sizes{{0: 90_000}, {1: 2400, 65: 900}, nil}, shift{65, 1, 2, "size"}},
	} {
		if got, _ := next(surveyOf(tc.nodes, tc.loads), tc.sizes); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}

// Even if no slot ever rested.
func TestMovesComeToAnEndWhileLoadsAndSizesStay(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		groups, slots := rapid.IntRange(2, 6).Draw(t, "groups"), rapid.IntRange(1, 40).Draw(t, "slots")
		load, size := make(loads, groups), make([]map[uint16]int64, groups)
		for g := range groups {
			load[g], size[g] = map[uint16]float64{}, map[uint16]int64{}
		}
		for slot := range uint16(slots) {
			g := rapid.IntRange(0, groups-1).Draw(t, "group")
			load[g][slot], size[g][slot] = float64(rapid.IntRange(0, 2000).Draw(t, "load")), rapid.Int64Range(1, 5000).Draw(t, "size")
		}
		var made []shift
		for m, ok := next(surveyOf(9, load), size); ok; m, ok = next(surveyOf(9, load), size) {
			if made = append(made, m); len(made) > 2*slots {
				t.Fatalf("%d slots are moved so: %v", slots, made)
			}
			load[m.to][m.slot], size[m.to][m.slot] = load[m.from][m.slot], size[m.from][m.slot]
			delete(load[m.from], m.slot)
			delete(size[m.from], m.slot)
		}
	})
}
