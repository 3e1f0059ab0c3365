package text

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"missingos/srv/dc"
)

const op = "kv.search"

// A Query is a parsed query. It is safe for concurrent use.
type Query struct {
	root    *expression
	phrases []phrase
}

// A phrase is one term or several consecutive ones.
type phrase struct {
	terms  []string
	prefix bool // the last term stands for all that begin with it
}

// An expression is a phrase, or an operator with two operands.
type expression struct {
	operator    operator
	left, right *expression
	phrase      int // in Query.phrases, if there are no operands
}

type operator string

const (
	opOr  operator = "OR"
	opAnd operator = "AND"
	opNot operator = "NOT"
)

// Parse parses a query for an index that was built with the analyzer. Operators have the precedence of SQLite's FTS5:
//
//	query    = all { "OR" all }
//	all      = except { "AND" except }
//	except   = sequence { [ "AND" ] "NOT" sequence }
//	sequence = operand { operand }
//	operand  = "(" query ")" | ( text | '"' text '"' ) [ "*" ]
//
// A syntax error is dc.Invalid, and names a position in characters from 1. A query over a limit is dc.TooLarge.
func Parse(a Analyzer, query string) (*Query, error) {
	if len(query) > dc.MaxSearchQueryBytes {
		return nil, dc.Errorf(dc.TooLarge, op, "", "a query of %d bytes exceeds the limit of %d (MaxSearchQueryBytes)",
			len(query), dc.MaxSearchQueryBytes)
	}
	if !strings.Contains(query, `"`) {
		query = straightQuotes.Replace(query)
	}
	p := parser{analyzer: a, text: strings.TrimRightFunc(query, isSpace)}
	for i, r := range p.text {
		if r == utf8.RuneError && !strings.HasPrefix(p.text[i:], string(utf8.RuneError)) {
			p.fail(dc.Invalid, i, "invalid UTF-8")
		}
	}
	p.next()
	root := p.query()
	if p.token != "" {
		p.fail(dc.Invalid, p.at, "unexpected %q", p.token)
	}
	if p.err != nil {
		return nil, p.err
	}
	return &Query{root, p.phrases}, nil
}

// straightQuotes undoes what a word processor does to a phrase.
var straightQuotes = strings.NewReplacer("“", `"`, "”", `"`, "„", `"`)

type parser struct {
	analyzer     Analyzer
	text         string
	token        string // empty at the end and after an error
	at           int    // the offset of token
	phrases      []phrase
	words, depth int
	err          error
}

func (p *parser) fail(kind dc.Kind, at int, format string, args ...any) {
	if p.err == nil {
		p.err = dc.Errorf(kind, op, "", "query at position %d: %s",
			utf8.RuneCountInString(p.text[:at])+1, fmt.Sprintf(format, args...))
	}
	p.token, p.at = "", len(p.text)
}

func isSpace(r rune) bool  { return unicode.IsSpace(r) || r == '\ufeff' }
func endsWord(r rune) bool { return isSpace(r) || strings.ContainsRune(`()*"`, r) }

func (p *parser) next() {
	rest := strings.TrimLeftFunc(p.text[p.at+len(p.token):], isSpace)
	p.at = len(p.text) - len(rest)
	size := 0
	for strings.HasPrefix(rest[size:], `"`) { // a doubled quote does not end a phrase
		inside := strings.IndexByte(rest[size+1:], '"')
		if inside < 0 {
			p.fail(dc.Invalid, p.at, "the quote is not closed")
			return
		}
		size += inside + 2
	}
	if size > 0 {
		p.token = rest[:size]
	} else if end := strings.IndexFunc(rest, endsWord); end >= 0 {
		p.token = rest[:max(end, 1)]
	} else {
		p.token = rest
	}
}

// accept consumes the tokens if all of them come next.
func (p *parser) accept(tokens ...string) bool {
	ahead := *p
	for _, token := range tokens {
		if ahead.token != token {
			return false
		}
		ahead.next()
	}
	*p = ahead
	return true
}

func (p *parser) query() *expression {
	e := p.all()
	for p.accept("OR") {
		e = &expression{operator: opOr, left: e, right: p.all()}
	}
	return e
}

func (p *parser) all() *expression {
	e := p.except()
	for p.accept("AND") {
		e = &expression{operator: opAnd, left: e, right: p.except()}
	}
	return e
}

func (p *parser) except() *expression {
	e := p.sequence()
	for p.accept("NOT") || p.accept("AND", "NOT") {
		e = &expression{operator: opNot, left: e, right: p.sequence()}
	}
	return e
}

func (p *parser) sequence() *expression {
	e := p.operand()
	for p.atOperand() {
		e = &expression{operator: opAnd, left: e, right: p.operand()}
	}
	return e
}

func (p *parser) atOperand() bool {
	switch p.token {
	case "", ")", "AND", "OR", "NOT":
		return false
	}
	return true
}

func (p *parser) operand() *expression {
	switch {
	case p.token == "":
		p.fail(dc.Invalid, p.at, "expected a word, found the end of the query")
	case p.token == "NOT":
		p.fail(dc.Invalid, p.at, `NOT needs words on both sides, as in "cat NOT dog"`)
	case p.token == "*":
		p.fail(dc.Invalid, p.at, misplacedStar)
	case p.token[0] == '-': // elsewhere this excludes a word, so searching for the word would mislead
		p.fail(dc.Invalid, p.at, `"-" is not an operator: use NOT, or put the text in quotes`)
	case p.token[0] != '"' && strings.Contains(p.token, "|"):
		p.fail(dc.Invalid, p.at+strings.Index(p.token, "|"), `"|" is not an operator: use OR`)
	case !p.atOperand():
		p.fail(dc.Invalid, p.at, "expected a word, found %q", p.token)
	case p.token == "(":
		return p.group()
	default:
		return p.phrase()
	}
	return nil
}

const misplacedStar = `"*" is allowed only at the end of a word or phrase`

func (p *parser) group() *expression {
	start := p.at
	if p.depth++; p.depth > dc.MaxSearchDepth {
		p.fail(dc.TooLarge, start, "parentheses exceed the limit of %d levels (MaxSearchDepth)", dc.MaxSearchDepth)
	}
	p.next()
	e := p.query()
	if !p.accept(")") {
		p.fail(dc.Invalid, start, "the parenthesis is not closed")
	}
	p.depth--
	return e
}

func (p *parser) phrase() *expression {
	var ph, second phrase
	for word := range p.analyzer.split(p.token) {
		if word != "" {
			terms := p.analyzer.terms(word)
			ph.terms, second.terms = append(ph.terms, terms[0]), append(second.terms, terms[1])
		}
	}
	if len(ph.terms) == 0 {
		p.fail(dc.Invalid, p.at, "%.40q has no letters or digits, and only those are indexed", p.token)
	}
	if p.words += len(ph.terms); p.words > dc.MaxSearchWords {
		p.fail(dc.TooLarge, p.at, "it exceeds the limit of %d words (MaxSearchWords)", dc.MaxSearchWords)
	}
	p.next()
	star := p.at
	if ph.prefix = p.accept("*"); ph.prefix && p.at == star+1 && p.atOperand() {
		p.fail(dc.Invalid, star, misplacedStar)
	}
	if second.prefix = ph.prefix; slices.Equal(ph.terms, second.terms) {
		return p.add(ph)
	}
	return &expression{operator: opOr, left: p.add(ph), right: p.add(second)}
}

func (p *parser) add(ph phrase) *expression {
	p.phrases = append(p.phrases, ph)
	return &expression{phrase: len(p.phrases) - 1}
}
