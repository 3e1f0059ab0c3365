package text

import (
	"iter"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/blevesearch/snowballstem"
	"github.com/blevesearch/snowballstem/danish"
	"github.com/blevesearch/snowballstem/dutch"
	"github.com/blevesearch/snowballstem/english"
	"github.com/blevesearch/snowballstem/french"
	"github.com/blevesearch/snowballstem/german"
	"github.com/blevesearch/snowballstem/italian"
	"github.com/blevesearch/snowballstem/norwegian"
	"github.com/blevesearch/snowballstem/porter"
	"github.com/blevesearch/snowballstem/portuguese"
	"github.com/blevesearch/snowballstem/russian"
	"github.com/blevesearch/snowballstem/spanish"
	"github.com/blevesearch/snowballstem/swedish"
	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"

	"missingos/srv/dc"
)

var stemmers = map[string]func(*snowballstem.Env) bool{
	"danish":     danish.Stem,
	"dutch":      dutch.Stem,
	"english":    english.Stem,
	"french":     french.Stem,
	"german":     german.Stem,
	"italian":    italian.Stem,
	"norwegian":  norwegian.Stem,
	"porter":     porter.Stem,
	"portuguese": withAccents(portuguese.Stem, "ção", "ções", "ência", "ências"),
	"russian":    russian.Stem,
	"spanish":    withAccents(spanish.Stem, "ción", "logía", "logías"),
	"swedish":    swedish.Stem,
}

// withAccents restores the accents of common endings for a stemmer that does not know them without.
func withAccents(stem func(*snowballstem.Env) bool, endings ...string) func(*snowballstem.Env) bool {
	var folded []string
	for _, ending := range endings {
		folded = append(folded, fold(ending))
	}
	return func(env *snowballstem.Env) bool {
		for i, ending := range endings {
			if start, ok := strings.CutSuffix(env.Current(), folded[i]); ok {
				env.SetCurrent(start + ending)
			}
		}
		ok := stem(env)
		env.SetCurrent(fold(env.Current()))
		return ok
	}
}

// An Analyzer turns words into terms. The zero value folds case and accents and does not stem. It is safe for
// concurrent use.
type Analyzer struct {
	stem   func(*snowballstem.Env) bool
	second bool // see Second
}

// NewAnalyzer returns an analyzer with the Snowball stemmer of one of [Languages], or with none for "".
func NewAnalyzer(language string) (Analyzer, error) {
	stem, ok := stemmers[language]
	if !ok && language != "" {
		return Analyzer{}, dc.Errorf(dc.Invalid, "kv.index", "", "no stemmer for %.40q: choose one of %s",
			language, strings.Join(Languages(), ", "))
	}
	return Analyzer{stem: stem}, nil
}

// Languages returns the names of the stemmers, sorted.
func Languages() []string { return slices.Sorted(maps.Keys(stemmers)) }

// split yields the words of a text, and an empty string where a phrase must not go on.
func (a Analyzer) split(text string) iter.Seq[string] {
	if a.second {
		return clusterWords(text)
	}
	return words(text)
}

// terms returns what a word is indexed under: its term, and a second one that may be the same.
func (a Analyzer) terms(word string) [2]string {
	if a.second {
		return a.secondTerms(word)
	}
	term := a.term(word)
	return [2]string{term, term}
}

// term never returns an empty string or a zero byte. Accents are removed before stemming, so that a word typed without
// them always has the same stem.
func (a Analyzer) term(word string) string {
	return a.stemmed(fold(word))
}

func (a Analyzer) stemmed(term string) string {
	if len(term) > dc.MaxSearchWordBytes {
		return strings.ToValidUTF8(term[:dc.MaxSearchWordBytes], "")
	}
	if a.stem != nil {
		env := snowballstem.NewEnv(term)
		if a.stem(env); env.Current() != "" {
			return env.Current()
		}
	}
	return term
}

// unstroke folds letters that Unicode does not decompose.
var unstroke = strings.NewReplacer("ł", "l", "ø", "o", "đ", "d", "ħ", "h", "ı", "i")

// fold removes case, and the accents of Latin and Greek letters. In other scripts a mark makes a different letter.
func fold(word string) string {
	if utf8.RuneCountInString(word) == len(word) {
		return strings.ToLower(word)
	}
	dropMarks := false
	return norm.NFC.String(strings.Map(func(r rune) rune {
		if !unicode.IsMark(r) {
			dropMarks = unicode.In(r, unicode.Latin, unicode.Greek, unicode.Number)
		} else if dropMarks || unicode.Is(unicode.Variation_Selector, r) {
			return -1
		}
		return r
	}, unstroke.Replace(norm.NFD.String(cases.Fold().String(word)))))
}

// A class is the part that a character plays in a word.
type class uint8

const (
	separator class = iota
	letter          // or digit
	ideograph       // or kana: a word by itself, since Chinese and Japanese are written without spaces
	mark            // belongs to the character before it
)

func classOf(r rune) class {
	switch {
	case 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z', '0' <= r && r <= '9':
		return letter
	case r < utf8.RuneSelf:
		return separator
	case unicode.IsMark(r):
		return mark
	case !unicode.In(r, unicode.Letter, unicode.Number, unicode.Co):
		return separator
	case unicode.In(r, unicode.Han, unicode.Hiragana, unicode.Katakana):
		return ideograph
	}
	return letter
}

// words yields the words of a text. Bytes that are not UTF-8 separate words.
func words(text string) iter.Seq[string] {
	return func(yield func(string) bool) {
		start, current := 0, separator
		for i, r := range text {
			next := classOf(r)
			if next == mark || next == current && next != ideograph {
				continue
			}
			if current != separator && !yield(text[start:i]) {
				return
			}
			start, current = i, next
		}
		if current != separator {
			yield(text[start:])
		}
	}
}
