package text

import (
	"strings"
	"testing"
	"unicode/utf8"

	"missingos/srv/dc"
)

var analyzed = []struct{ language, text, want string }{
	{"", "fmt.Println(a_b, 3.14) don't", "fmt println a b 3 14 don t"},
	{"", "\ufeffCafé CAFE\u0301 İstanbul Tiếng\r\n", "cafe cafe istanbul tieng"},
	{"", "Straße ΟΔΌΣ οδός ﬁn", "strasse οδοσ οδοσ fin"},
	{"", "МОЙ мои हिन्दी 한국어", "мой мои हिन्दी 한국어"},
	{"", "Go言語か\u3099x", "go 言 語 が x"},
	{"", "a\x00b\xffc \u0301 🙂", "a b c"},
	{"", strings.Repeat("한", 50), strings.Repeat("한", dc.MaxSearchWordBytes/3)},
	{"english", "Running runs connections", "run run connect"},
	{"porter", "s ponies", "s poni"},
	{"", "Łódź Søren", "lodz soren"},
	{"spanish", "información informacion informaciones canción canciones", "inform inform inform cancion cancion"},
	{"portuguese", "informação informacao informações", "inform inform inform"},
	{"french", "qualité qualités mangé manger", "qualit qualit mang mang"},
	{"german", "Häuser Haus", "haus haus"},
	{"russian", "книги книгой", "книг книг"},
}

func TestAnalyzers(t *testing.T) {
	for _, c := range analyzed {
		a, err := NewAnalyzer(c.language)
		var terms []string
		for word := range words(c.text) {
			terms = append(terms, a.term(word))
		}
		if got := strings.Join(terms, " "); got != c.want || err != nil {
			t.Errorf("%q: got %q, %v, want %q", c.text, got, err, c.want)
		}
	}
	if _, err := NewAnalyzer("latin"); dc.KindOf(err) != dc.Invalid || !strings.Contains(err.Error(), "english") {
		t.Errorf("an unknown language: %v", err)
	}
}

func FuzzAnalyzers(f *testing.F) {
	for _, c := range analyzed {
		f.Add(c.text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for word := range words(text) {
			for language, stem := range stemmers {
				term := Analyzer{stem: stem}.term(word)
				if term == "" || strings.Contains(term, "\x00") || !utf8.ValidString(term) {
					t.Errorf("%s makes %q of %q", language, term, word)
				}
			}
		}
	})
}

func show(q *Query, e *expression) string {
	if e.left != nil {
		return "(" + show(q, e.left) + " " + string(e.operator) + " " + show(q, e.right) + ")"
	}
	p := q.phrases[e.phrase]
	if p.prefix {
		return strings.Join(p.terms, "_") + "*"
	}
	return strings.Join(p.terms, "_")
}

var parsed = map[string]string{
	"\ufeffCafé\r\n":        "cafe",
	"a OR b AND c NOT d e":  "(a OR (b AND (c NOT (d AND e))))",
	"a AND NOT b NOT c":     "((a NOT b) NOT c)",
	"“a b” c":               "(a_b AND c)",
	"(a OR b*)c":            "((a OR b*) AND c)",
	`a or "NOT"`:            "((a AND or) AND not)",
	`fmt.Print* "a ""b"""*`: "(fmt_print* AND a_b*)",
}

func TestParse(t *testing.T) {
	for query, want := range parsed {
		if q := newMemory(t).parse(query); show(q, q.root) != want {
			t.Errorf("%q: got %s, want %s", query, show(q, q.root), want)
		}
	}
}

func TestBadQueries(t *testing.T) {
	for kind, cases := range map[dc.Kind]map[string]string{
		dc.Invalid: {
			"":            "position 1: expected a word",
			"été AND\r\n": "position 8: expected a word",
			"a OR OR b":   `position 6: expected a word, found "OR"`,
			`a AND "b`:    "position 7: the quote",
			"a (b":        "position 3: the parenthesis",
			"a) b":        "position 2: unexpected",
			"()":          "position 2: expected a word",
			"NOT a":       "position 1: NOT needs",
			"*a":          `position 1: "*"`,
			"a*b":         `position 2: "*"`,
			"a -b":        "position 3: \"-\" is not an operator",
			"a|b":         `position 2: "|" is not an operator`,
			"a && b":      `position 3: "&&" has no letters`,
			"caf\xe9":     "position 4: invalid UTF-8",
		},
		dc.TooLarge: {
			strings.Repeat("a", dc.MaxSearchQueryBytes+1): "MaxSearchQueryBytes",
			strings.Repeat("a.", dc.MaxSearchWords+1):     "MaxSearchWords",
			strings.Repeat("(", dc.MaxSearchDepth+1):      "MaxSearchDepth",
		},
	} {
		for query, want := range cases {
			if _, err := Parse(Analyzer{}, query); dc.KindOf(err) != kind || !strings.Contains(err.Error(), want) {
				t.Errorf("%.40q: got %v, want %s", query, err, want)
			}
		}
	}
}

func FuzzParse(f *testing.F) {
	for query := range parsed {
		f.Add(query, "a b c cafe")
	}
	f.Fuzz(func(t *testing.T, query, text string) {
		q, err := Parse(Analyzer{}, query)
		if err != nil {
			if dc.KindOf(err) != dc.TooLarge && !strings.Contains(err.Error(), "at position") {
				t.Fatal(err)
			}
			return
		}
		m := newMemory(t)
		m.update(document("key", text))
		if found := len(search(query, m)) == 1; found != q.Match(Analyzer{}, []byte(text)) {
			t.Errorf("the index says %v, and Match the opposite", found)
		}
	})
}
