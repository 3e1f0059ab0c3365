package text

import (
	"container/heap"
	"math/rand/v2"
)

// exactHits is the count of visible documents from which on it is estimated. The standard error is then about 6%.
const exactHits = 256

// VisibleStats is Stats for a reader who may see only some documents. Its Hits do not depend on the words of the
// others, which a reader could otherwise spell out from the scores of prefixes.
//
// To ask about few documents, it gives each a fixed pseudo-random place between 0 and 1 and visits them from the top.
// If the k-th visible one is d below 1, there are about (k-1)/d in all: the "k minimum values" estimate.
func (m *Matches) VisibleStats(visible func(Hit) (bool, error)) (Stats, error) {
	s, known := m.Stats(), map[uint64]bool{}
	for i, matches := range m.phrases {
		order := make(ranking, len(matches))
		for j, match := range matches {
			place := float64(rand.NewPCG(match.document, match.document).Uint64()>>11) / (1 << 53)
			order[j] = scored{match.document, place}
		}
		s.Hits[i] = 0
		for heap.Init(&order); len(order) > 0 && s.Hits[i] < exactHits; heap.Pop(&order) {
			next := order[0]
			if _, asked := known[next.document]; !asked {
				hit, err := m.hit(next)
				if err == nil {
					known[next.document], err = visible(hit)
				}
				if err != nil {
					return Stats{}, err
				}
			}
			if !known[next.document] {
				continue
			}
			if s.Hits[i]++; s.Hits[i] == exactHits {
				s.Hits[i] = max(exactHits, min(s.Documents, uint64((exactHits-1)/(1-next.score))))
			}
		}
	}
	return s, nil
}
