package text

import (
	"cmp"
	"iter"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/rivo/uniseg"
	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// Boundary separates the strings of a document. With the second analyzer, no phrase matches across it.
const Boundary = "\x00"

// Second returns the analyzer for indexes that were defined since 0.13. An index keeps its analyzer, because its terms
// must be those of its queries.
func (a Analyzer) Second() Analyzer {
	a.second = true
	return a
}

// unspaced are the scripts that are written without spaces. Each of their characters is a word, so that any part of a
// sentence is found as a phrase.
var unspaced = []*unicode.RangeTable{
	unicode.Han, unicode.Hiragana, unicode.Katakana, unicode.Thai, unicode.Lao, unicode.Khmer, unicode.Myanmar,
}

const (
	softHyphen     = '\u00ad'
	tatweel        = '\u0640'
	longVowelSigns = "ーｰ〆" // letters of Japanese that belong to no script
)

func clusterClass(r rune) class {
	c := classOf(r)
	switch {
	case r == softHyphen:
		return mark
	case c == letter && r >= utf8.RuneSelf && !unicode.IsDigit(r) &&
		(unicode.In(r, unspaced...) || strings.ContainsRune(longVowelSigns, r)):
		return ideograph
	}
	return c
}

// clusterWords yields the words of a text, which consist of whole grapheme clusters (UAX #29), and "" for a Boundary.
func clusterWords(text string) iter.Seq[string] {
	return func(yield func(string) bool) {
		start, current := 0, separator
		for i, size := 0, 0; i < len(text); i += size {
			r, _ := utf8.DecodeRuneInString(text[i:])
			next := clusterClass(r)
			if size = clusterSize(text[i:], next); next == mark || next == current && next == letter {
				continue
			}
			if current != separator && !yield(text[start:i]) || r == rune(Boundary[0]) && !yield("") {
				return
			}
			start, current = i, next
		}
		if current != separator {
			yield(text[start:])
		}
	}
}

// clusterSize returns the length of the cluster that text starts with. A separator takes no letter with it.
func clusterSize(text string, c class) int {
	if c == separator || len(text) == 1 || text[0] < utf8.RuneSelf && text[1] < utf8.RuneSelf {
		_, size := utf8.DecodeRuneInString(text)
		return size
	}
	cluster, _, _, _ := uniseg.FirstGraphemeClusterInString(text, -1)
	return len(cluster)
}

// secondTerms stems a word as it is written, since stemmers know endings by their accents, and also without accents,
// so that it is found if those are not typed.
func (a Analyzer) secondTerms(word string) [2]string {
	if utf8.RuneCountInString(word) == len(word) {
		term := a.term(word)
		return [2]string{term, term}
	}
	written := norm.NFKC.String(cases.Fold().String(norm.NFKC.String(strings.Map(dropInvisible, word))))
	written = cmp.Or(written, word)
	plain := a.stemmed(unmarked(written))
	if a.stem == nil {
		return [2]string{plain, plain}
	}
	return [2]string{Analyzer{}.stemmed(unmarked(a.stemmed(written))), plain}
}

func dropInvisible(r rune) rune {
	if r == tatweel || unicode.In(r, unicode.Cf, unicode.Variation_Selector) {
		return -1
	}
	return r
}

// spellings are letters that Unicode does not decompose, and that people also write otherwise.
var spellings = strings.NewReplacer("œ", "oe", "æ", "ae", "þ", "th", "ð", "d")

// unmarked removes the marks that writers may leave out. It never returns an empty string for another.
func unmarked(word string) string {
	var base rune
	return cmp.Or(norm.NFC.String(strings.Map(func(r rune) rune {
		if !unicode.IsMark(r) {
			base = r
		} else if optional(base, r) {
			return -1
		}
		return r
	}, spellings.Replace(unstroke.Replace(norm.NFD.String(word))))), word)
}

func optional(base, mark rune) bool {
	const acute, diaeresis, hamzaAbove = '\u0301', '\u0308', '\u0654'
	switch {
	case unicode.Is(unicode.Cyrillic, base): // ё, and the stress on a vowel
		return base == 'е' && mark == diaeresis || mark == acute && strings.ContainsRune("аеиоуыэюяіє", base)
	case unicode.Is(unicode.Arabic, base):
		return mark != hamzaAbove || base == 'ا'
	}
	return unicode.In(base, unicode.Latin, unicode.Greek, unicode.Hebrew, unicode.Number)
}
