package text

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sort"

	"missingos/srv/dc"
)

// Matches holds the documents in which each phrase of a query occurs. It is valid as long as its store is.
type Matches struct {
	index   *index
	query   *Query
	phrases [][]match // each in document order
}

// A match says how often a phrase occurs in a document, and how many words that has.
type match struct {
	document      uint64
	length, count uint32
}

// Evaluate reads the postings of a query. It fails with dc.TooLarge beyond dc.MaxSearchOccurrences, and with the
// context's error.
func Evaluate(ctx context.Context, s Store, q *Query) (*Matches, error) {
	e := evaluation{index: open(s)}
	m := &Matches{e.index, q, make([][]match, len(q.phrases))}
	for i, p := range q.phrases {
		for _, seg := range e.segments {
			if err := cmp.Or(e.err, ctx.Err()); err != nil {
				return nil, err
			}
			if seg.liveWords > 0 {
				e.find(&seg, p)
				m.phrases[i] = append(m.phrases[i], e.matches...)
			}
		}
	}
	if e.err != nil {
		return nil, e.err
	}
	return m, nil
}

type evaluation struct {
	*index
	occurrences int // read so far

	// The candidates for one phrase in one segment. The last three are used only for phrases of several terms.
	matches  []match
	starts   []uint32 // the positions at which the phrase may begin, for one match after another
	offsets  []int    // of each match in starts
	followed []bool   // for each start, whether the current term is in its place
}

// find sets e.matches to the documents of a segment that have the phrase.
func (e *evaluation) find(s *segment, p phrase) {
	e.matches, e.starts, e.offsets = e.matches[:0], e.starts[:0], e.offsets[:0]
	last := len(p.terms) - 1
	e.eachPosting(s, p.terms[0], p.prefix && last == 0, func(found *posting, count uint32) {
		if !e.isLive(s, found.document) {
			return
		}
		e.matches = append(e.matches, match{found.document, uint32(found.length), count})
		if last > 0 {
			e.offsets = append(e.offsets, len(e.starts))
			d, position := e.decoder(found.positions), uint32(0)
			for range count {
				position += uint32(d.number())
				e.starts = append(e.starts, position)
			}
		}
	})
	if p.prefix && last == 0 {
		e.matches = sumByDocument(e.matches)
	}
	for i := 1; i <= last && len(e.matches) > 0; i++ {
		e.markFollowed(s, p.terms[i], p.prefix && i == last, uint32(i))
		e.keepFollowed()
	}
}

// eachPosting visits the postings of a term, or of all terms with a prefix, including those of removed documents.
func (e *evaluation) eachPosting(s *segment, term string, prefix bool, visit func(p *posting, count uint32)) {
	want := []byte(term)
	var r pageReader
	for _, page := range e.pages(s.id, want, 0) {
		for r.page = e.decoder(page); r.nextRun(); {
			order := bytes.Compare(r.term, want)
			if order > 0 && !(prefix && bytes.HasPrefix(r.term, want)) {
				return
			}
			for order >= 0 && r.nextPosting() {
				count := r.count()
				if e.occurrences += int(count); e.occurrences > dc.MaxSearchOccurrences {
					e.err = dc.Errorf(dc.TooLarge, op, "", "the query is too expensive: with %q its words exceed the "+
						"limit of %d occurrences (MaxSearchOccurrences); use rarer words or longer prefixes",
						term, dc.MaxSearchOccurrences)
					return
				}
				visit(&r.posting, count)
			}
		}
		if e.err != nil {
			return
		}
	}
}

// sumByDocument sorts the matches of several terms and leaves one for each document.
func sumByDocument(matches []match) []match {
	slices.SortFunc(matches, func(a, b match) int { return cmp.Compare(a.document, b.document) })
	sums := matches[:0]
	for _, m := range matches {
		if n := len(sums); n > 0 && sums[n-1].document == m.document {
			sums[n-1].count += m.count
		} else {
			sums = append(sums, m)
		}
	}
	return sums
}

// markFollowed notes the starts that have the term at a distance after them.
func (e *evaluation) markFollowed(s *segment, term string, prefix bool, distance uint32) {
	e.followed = append(e.followed[:0], make([]bool, len(e.starts))...)
	i := 0
	e.eachPosting(s, term, prefix, func(p *posting, count uint32) {
		if prefix { // the documents start over with each term
			i = sort.Search(len(e.matches), func(i int) bool { return e.matches[i].document >= p.document })
		}
		for i < len(e.matches) && e.matches[i].document < p.document {
			i++
		}
		if i == len(e.matches) || e.matches[i].document != p.document {
			return
		}
		starts := e.starts[e.offsets[i]:][:e.matches[i].count]
		d, position := e.decoder(p.positions), uint32(0)
		for range count {
			if position += uint32(d.number()); position < distance {
				continue
			}
			if at, ok := slices.BinarySearch(starts, position-distance); ok {
				e.followed[e.offsets[i]+at] = true
			}
		}
	})
}

// keepFollowed drops the other starts, and the matches that have none left.
func (e *evaluation) keepFollowed() {
	matches, starts, offsets := e.matches[:0], e.starts[:0], e.offsets[:0]
	for i, m := range e.matches {
		offset := len(starts)
		for at := e.offsets[i]; at < e.offsets[i]+int(m.count); at++ {
			if e.followed[at] {
				starts = append(starts, e.starts[at])
			}
		}
		if m.count = uint32(len(starts) - offset); m.count > 0 {
			matches, offsets = append(matches, m), append(offsets, offset)
		}
	}
	e.matches, e.starts, e.offsets = matches, starts, offsets
}
