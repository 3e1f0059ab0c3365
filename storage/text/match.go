package text

import (
	"slices"
	"strings"
)

// Match reports whether a text matches the query, without an index.
func (q *Query) Match(a Analyzer, text []byte) bool {
	_, matches := q.Score(a, text, Stats{})
	return matches
}

// Score is Match with the score that [Matches.Ranked] would give the text under the counts of a table.
func (q *Query) Score(a Analyzer, text []byte, table Stats) (score float64, matches bool) {
	var terms [][2]string
	var length uint32
	for word := range a.split(string(text)) {
		if terms = append(terms, [2]string{}); word != "" {
			terms[len(terms)-1] = a.terms(word)
			length++
		}
	}
	m := Matches{query: q, phrases: make([][]match, len(q.phrases))}
	for i, p := range q.phrases {
		if count := p.countIn(terms); count > 0 {
			m.phrases[i] = []match{{length: length, count: count}}
		}
	}
	if !m.Accepts(table) {
		table = Stats{Documents: 1, Words: uint64(length), Hits: make([]uint64, len(q.phrases))}
	}
	found := m.score(q.root, table)
	if len(found) == 0 {
		return 0, false
	}
	return found[0].score, true
}

func (p phrase) countIn(terms [][2]string) (count uint32) {
	last := len(p.terms) - 1
	has := func(word [2]string, term string) bool { return word[0] == term || word[1] == term }
	ends := func(term string) bool {
		return term == p.terms[last] || p.prefix && strings.HasPrefix(term, p.terms[last])
	}
	for ; last < len(terms); terms = terms[1:] {
		if slices.ContainsFunc(terms[last][:], ends) && slices.EqualFunc(terms[:last], p.terms[:last], has) {
			count++
		}
	}
	return count
}
