package text

import (
	"slices"
	"strings"
)

// Match reports whether a text matches the query, without an index.
func (q *Query) Match(a Analyzer, text []byte) bool {
	var terms []string
	for word := range words(string(text)) {
		terms = append(terms, a.term(word))
	}
	return q.holds(q.root, terms)
}

func (q *Query) holds(e *expression, terms []string) bool {
	switch e.operator {
	case opOr:
		return q.holds(e.left, terms) || q.holds(e.right, terms)
	case opAnd:
		return q.holds(e.left, terms) && q.holds(e.right, terms)
	case opNot:
		return q.holds(e.left, terms) && !q.holds(e.right, terms)
	}
	p := q.phrases[e.phrase]
	for last := len(p.terms) - 1; last < len(terms); terms = terms[1:] {
		rest, ok := strings.CutPrefix(terms[last], p.terms[last])
		if ok && (p.prefix || rest == "") && slices.Equal(terms[:last], p.terms[:last]) {
			return true
		}
	}
	return false
}
