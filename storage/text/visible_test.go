package text

import (
	"fmt"
	"math"
	"testing"
)

func TestVisibleStatsIgnoreHiddenWords(t *testing.T) {
	for _, visible := range []int{0, exactHits - 1, 700, 3000} {
		count := func(hiddenText string) uint64 {
			m := newMemory(t)
			var docs []Document
			for i := range visible {
				docs = append(docs, document(fmt.Sprint("v", i), "word"))
			}
			for i := range 500 {
				docs = append(docs, document(fmt.Sprint("h", i), hiddenText))
			}
			m.update(docs...)
			matches, err := Evaluate(t.Context(), m, m.parse("word"))
			m.check(err)
			s, err := matches.VisibleStats(func(h Hit) (bool, error) { return h.Key[0] == 'v', nil })
			m.check(err)
			return s.Hits[0]
		}
		got, without, tolerance := count("word"), count("other"), 0.0
		if visible >= exactHits {
			tolerance = 0.2 * float64(visible)
		}
		if got != without || math.Abs(float64(got)-float64(visible)) > tolerance {
			t.Errorf("%d visible documents: counted %d with hidden matches and %d without", visible, got, without)
		}
	}
}
