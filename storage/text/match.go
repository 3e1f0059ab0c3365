package text

import (
	"slices"
	"strings"
)

// Match reports whether a text matches the query, without an index.
func (q *Query) Match(a Analyzer, text []byte) bool {
	var terms [][2]string
	for word := range a.split(string(text)) {
		if terms = append(terms, [2]string{}); word != "" {
			terms[len(terms)-1] = a.terms(word)
		}
	}
	return q.holds(q.root, terms)
}

func (q *Query) holds(e *expression, terms [][2]string) bool {
	switch e.operator {
	case opOr:
		return q.holds(e.left, terms) || q.holds(e.right, terms)
	case opAnd:
		return q.holds(e.left, terms) && q.holds(e.right, terms)
	case opNot:
		return q.holds(e.left, terms) && !q.holds(e.right, terms)
	}
	p := q.phrases[e.phrase]
	last := len(p.terms) - 1
	has := func(word [2]string, term string) bool { return word[0] == term || word[1] == term }
	ends := func(term string) bool {
		return term == p.terms[last] || p.prefix && strings.HasPrefix(term, p.terms[last])
	}
	for ; last < len(terms); terms = terms[1:] {
		if slices.ContainsFunc(terms[last][:], ends) && slices.EqualFunc(terms[:last], p.terms[:last], has) {
			return true
		}
	}
	return false
}
