package text

import (
	"container/heap"
	"iter"
	"math"

	"missingos/srv/dc"
)

// The parameters of BM25 are those of SQLite's FTS5.
const (
	bm25K1 = 1.2
	bm25B  = 0.75
	minIDF = 1e-6 // of a phrase that half of the documents have, or more
)

// Stats are the counts that scores depend on. Removed documents are not in them.
type Stats struct {
	Documents, Words uint64
	Hits             []uint64 // for each phrase of the query, the documents that have it
}

// Add adds the counts of another index for the same query.
func (s *Stats) Add(other Stats) {
	s.Documents += other.Documents
	s.Words += other.Words
	for i, n := range other.Hits {
		if i == len(s.Hits) {
			s.Hits = append(s.Hits, 0)
		}
		s.Hits[i] += n
	}
}

// A Hit is a document that matches a query.
type Hit struct {
	Key      []byte
	Revision dc.Revision
	Score    float64 // positive; higher is better
}

// Stats returns the counts of this index.
func (m *Matches) Stats() Stats {
	s := Stats{Documents: m.index.documents}
	for _, seg := range m.index.segments {
		s.Words += seg.liveWords
	}
	for _, matches := range m.phrases {
		s.Hits = append(s.Hits, uint64(len(matches)))
	}
	return s
}

// Ranked yields the documents that match, best first, and those with equal scores in the order they were indexed.
// Each costs one read. The counts are the sum over all indexes of the table; if they are empty or belong to another
// query, those of this index are used.
func (m *Matches) Ranked(table Stats) iter.Seq2[Hit, error] {
	if !m.Accepts(table) {
		table = m.Stats()
	}
	return func(yield func(Hit, error) bool) {
		best := ranking(m.score(m.query.root, table))
		for heap.Init(&best); len(best) > 0; heap.Pop(&best) {
			if hit, err := m.hit(best[0]); !yield(hit, err) || err != nil {
				return
			}
		}
	}
}

// Accepts tells whether Ranked would use the counts.
func (m *Matches) Accepts(table Stats) bool {
	return table.Documents > 0 && table.Words > 0 && len(table.Hits) == len(m.phrases)
}

func (m *Matches) hit(s scored) (Hit, error) {
	value, _ := m.index.store.Get(numberKey(recordDocument, s.document))
	d := m.index.decoder(value)
	hit := Hit{Revision: dc.Revision(d.number()), Key: d.bytes(), Score: s.score}
	return hit, m.index.err
}

type scored struct {
	document uint64
	score    float64
}

// score returns the documents that match an expression, in order. Only the operands that match add to a score.
func (m *Matches) score(e *expression, table Stats) []scored {
	if e.left != nil {
		return combine(e.operator, m.score(e.left, table), m.score(e.right, table))
	}
	documents, hits := float64(table.Documents), float64(table.Hits[e.phrase])
	idf := minIDF
	if 2*hits < documents {
		idf = math.Log((documents - hits + 0.5) / (hits + 0.5))
	}
	meanLength := float64(table.Words) / documents
	out := make([]scored, len(m.phrases[e.phrase]))
	for i, match := range m.phrases[e.phrase] {
		count, size := float64(match.count), 1-bm25B+bm25B*float64(match.length)/meanLength
		out[i] = scored{match.document, idf * (count * (bm25K1 + 1) / (count + bm25K1*size))}
	}
	return out
}

// combine may overwrite left.
func combine(o operator, left, right []scored) []scored {
	out := left[:0]
	if o == opOr {
		out = make([]scored, 0, len(left)+len(right))
	}
	for _, l := range left {
		for ; len(right) > 0 && right[0].document < l.document; right = right[1:] {
			if o == opOr {
				out = append(out, right[0])
			}
		}
		both := len(right) > 0 && right[0].document == l.document
		if both {
			l.score, right = l.score+right[0].score, right[1:]
		}
		if o == opOr || both == (o == opAnd) {
			out = append(out, l)
		}
	}
	if o == opOr {
		out = append(out, right...)
	}
	return out
}

// A ranking is a heap with the best document on top.
type ranking []scored

func (r ranking) Len() int      { return len(r) }
func (r ranking) Swap(i, j int) { r[i], r[j] = r[j], r[i] }
func (r *ranking) Push(s any)   { *r = append(*r, s.(scored)) }

func (r ranking) Less(i, j int) bool {
	return r[i].score > r[j].score || r[i].score == r[j].score && r[i].document < r[j].document
}

// Pop returns nothing, which saves an allocation: the caller reads the top first.
func (r *ranking) Pop() any {
	*r = (*r)[:len(*r)-1]
	return nil
}
