package file

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestEverySlotHasNumbersOfItsOwn(t *testing.T) {
	const mountBits = 1<<63 | 1<<(SeqBits-1)
	for slot := range MaxSlots {
		first := FirstIno(uint16(slot))
		last := Splits{}.Ranges(uint16(slot))[0].To - 1
		if int(first.Slot()) != slot || int(last.Slot()) != slot || first.Seq() != 0 || last&mountBits != 0 {
			t.Fatalf("slot %d has the numbers %#x to %#x", slot, uint64(first), uint64(last))
		}
		if slot < Slots && first != Ino(slot)<<SeqBits {
			t.Fatalf("slot %d begins at %#x, unlike in earlier releases", slot, uint64(first))
		}
	}
}

func TestSplitsLearnedInAnyOrderAgreeWithAModel(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 50 {
		var splits Splits
		var history []Splits
		slots, model := []uint16{7}, map[Ino]uint16{}
		for next := uint16(Slots); next < Slots+20; next++ {
			newest := slots[len(slots)-1]
			for seq := range Ino(200) {
				model[FirstIno(newest)+seq] = newest
			}
			parent := slots[random.IntN(len(slots))]
			ranges := splits.Ranges(parent)
			r := ranges[random.IntN(len(ranges))]
			for ino := r.From; ino < r.To && (ino == r.From || random.IntN(6) > 0); ino++ {
				step := NewSplits(Split{parent, next, InoRange{r.From, ino + 1}})
				splits, history, model[ino] = splits.Merge(step), append(history, step), next
			}
			slots = append(slots, next)
		}
		var learned Splits
		for _, i := range random.Perm(len(history)) {
			learned = learned.Merge(history[i])
		}
		for _, slot := range slots {
			ranges := learned.Ranges(slot)
			for ino, want := range model {
				inside := slices.ContainsFunc(ranges, func(r InoRange) bool { return r.From <= ino && ino < r.To })
				if inside != (want == slot) || inside && learned.SlotOf(ino) != want {
					t.Fatalf("%s of slot %d: SlotOf is %d, and slot %d has %v",
						ino, want, learned.SlotOf(ino), slot, ranges)
				}
			}
		}
	}
}

func FuzzSplits(f *testing.F) {
	f.Add([]byte(NewSplits(Split{0, 1, InoRange{3, 9}}, Split{1, 0, InoRange{3, 9}})), uint64(5)) // a cycle
	f.Fuzz(func(t *testing.T, encoded []byte, ino uint64) {
		s := Splits{}.Merge(encoded)
		slot := s.SlotOf(Ino(ino))
		if _, made := s.Find(slot); slot != Ino(ino).Slot() && !made {
			t.Errorf("slot %d is in no split", slot)
		}
	})
}
