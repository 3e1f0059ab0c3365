package text

import (
	"bytes"
	"maps"
	"slices"

	"missingos/srv/dc"
)

// The caller of [Update] keeps within these limits, so that its last batch fits in a command.
const (
	MaxUpdateDocuments = 1024
	MaxUpdateKeyBytes  = 256 * dc.KiB // of all documents
)

// batchBytes is the size up to which Update adds pages to a batch.
const batchBytes = 1 * dc.MiB

// A Document adds or replaces the text of a key, or removes it.
type Document struct {
	Key      []byte
	Revision dc.Revision // returned with each hit
	Text     []byte      // at most dc.MaxValueBytes
	Deleted  bool
}

// Update returns the writes that index the documents: one batch or more, to be applied in order with nothing between
// them. Only the last changes what queries see. If the caller stops before it, [Compact] deletes what was written.
// Of several documents with the same key, the last counts.
func Update(s Store, a Analyzer, docs []Document) ([]Batch, error) {
	x := open(s)
	seg := segment{id: x.newSegmentID(), first: x.nextDocument}
	unfinished := x.manifest
	unfinished.garbage = append(slices.Clone(x.garbage), seg.id)
	begin := unfinished.write()

	last := make(map[string]int, len(docs))
	for i, doc := range docs {
		last[string(doc.Key)] = i
	}
	b := builder{analyzer: a, byWord: map[string][]*termPostings{}, byTerm: map[string]*termPostings{}}
	var commit Batch
	for i, doc := range docs {
		if last[string(doc.Key)] != i {
			continue
		}
		old, found := x.remove(doc.Key)
		if found {
			commit = append(commit, Write{Key: numberKey(recordDocument, old)})
		}
		if !doc.Deleted {
			length := b.add(x.nextDocument, string(doc.Text))
			commit = x.insert(commit, doc, length)
			seg.words += length
		} else if found {
			commit = append(commit, Write{Key: nameKey(doc.Key)})
		}
	}
	if x.err != nil {
		return nil, x.err
	}
	w := pageWriter{segment: seg.id}
	if b.writeTo(x, &w); seg.words > 0 {
		seg.bytes, seg.liveWords = w.bytes, seg.words
		x.segments = append(x.segments, seg)
	}
	for _, n := range slices.Sorted(maps.Keys(x.live)) {
		commit = append(commit, Write{numberKey(recordLive, n), bytes.TrimRight(x.live[n][:], "\x00")})
	}
	return divide(begin, w.pages, append(commit, x.write())), nil
}

// remove takes the document of a key out of the bitmap and the counts. Its postings stay until they are merged.
func (x *index) remove(key []byte) (document uint64, found bool) {
	value, found := x.store.Get(nameKey(key))
	if !found {
		return 0, false
	}
	d := x.decoder(value)
	document, length := d.number(), d.number()
	at, mask := x.liveBit(document)
	*at &^= mask
	x.documents--
	for i, s := range slices.Backward(x.segments) {
		if s.first <= document {
			x.segments[i].liveWords -= length
			break
		}
	}
	return document, true
}

// insert gives a document the next number and appends its records to b.
func (x *index) insert(b Batch, doc Document, length uint64) Batch {
	document := x.nextDocument
	x.nextDocument++
	x.documents++
	at, mask := x.liveBit(document)
	*at |= mask
	return append(b,
		Write{nameKey(doc.Key), appendNumbers(nil, document, length)},
		Write{numberKey(recordDocument, document), appendBytes(appendNumbers(nil, uint64(doc.Revision)), doc.Key)})
}

// divide puts the pages that do not fit beside commit into earlier batches, the first of which also gets begin.
func divide(begin Write, pages, commit Batch) []Batch {
	batches, size := []Batch{commit}, commit.size()
	for _, page := range pages {
		n := Batch{page}.size()
		if size += n; size > batchBytes {
			batches, size = slices.Insert(batches, 0, nil), n
		}
		batches[0] = append(batches[0], page)
	}
	if len(batches) > 1 {
		batches[0] = append(batches[0], begin)
	}
	return batches
}

func (b Batch) size() (n int) {
	for _, w := range b {
		n += len(w.Key) + len(w.Value)
	}
	return n
}

// A builder collects the postings of a new segment.
type builder struct {
	analyzer Analyzer
	byWord   map[string][]*termPostings // so that each spelling is analyzed once
	byTerm   map[string]*termPostings
	current  []*termPostings // those that occur in the document being added
}

type termPostings struct {
	run                []byte
	positions          []byte // in the document being added
	document, position uint64 // the last in run and in positions
}

func (b *builder) add(document uint64, text string) (length uint64) {
	b.current = b.current[:0]
	var position uint64
	for word := range b.analyzer.split(text) {
		if word != "" {
			for _, t := range b.postingsOf(word) {
				if len(t.positions) == 0 {
					b.current = append(b.current, t)
				}
				t.positions, t.position = appendNumbers(t.positions, position-t.position), position
			}
			length++
		}
		position++
	}
	for _, t := range b.current {
		t.run = appendBytes(appendNumbers(t.run, document-t.document, length), t.positions)
		t.positions, t.document, t.position = t.positions[:0], document, 0
	}
	return length
}

func (b *builder) postingsOf(word string) []*termPostings {
	all := b.byWord[word]
	if all == nil {
		terms := b.analyzer.terms(word)
		for _, term := range slices.Compact(terms[:]) {
			if b.byTerm[term] == nil {
				b.byTerm[term] = &termPostings{}
			}
			all = append(all, b.byTerm[term])
		}
		b.byWord[word] = all
	}
	return all
}

func (b *builder) writeTo(x *index, w *pageWriter) {
	for _, term := range slices.Sorted(maps.Keys(b.byTerm)) {
		r := pageReader{term: []byte(term), run: x.decoder(b.byTerm[term].run)}
		for r.nextPosting() {
			w.add(r.term, r.posting)
		}
	}
	w.endPage()
}
