package etcd

import (
	"testing"

	"pgregory.net/rapid"

	"missingos/storage/command"
)

func TestTheIndexFindsExactlyTheWatchesOfAKey(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		letters := rapid.SampledFrom([]byte{0, 'a', 'b', 0xff})
		keys, ends := rapid.SliceOfN(letters, 1, 3), rapid.SliceOfN(letters, 0, 3)
		index, present := newWatchIndex(), map[*watch]bool{}
		for range 20 {
			w := &watch{key: keys.Draw(t, "key"), end: ends.Draw(t, "end")}
			index.add(w)
			if present[w] = rapid.Bool().Draw(t, "stays"); !present[w] {
				index.remove(w)
			}
		}
		key := keys.Draw(t, "changed")
		matched := index.match([]*command.KeyEvent{{Kv: &command.KeyValue{Key: key}}})
		for w, stays := range present {
			if want := stays && command.KeyInRange(key, w.key, w.end); (len(matched[w]) == 1) != want {
				t.Fatalf("the watch from %q to %q got %d events of %q", w.key, w.end, len(matched[w]), key)
			}
			index.remove(w)
		}
		if len(index.groups)+len(index.lengths) > 0 {
			t.Fatalf("an empty index keeps %v", index)
		}
	})
}
