package text

import (
	"bytes"
	"encoding/binary"
	"iter"
)

// pageBytes is the size at which a page is closed. A posting is never divided, so a page can be larger.
//
// A page is a list of runs in term order, and a term's postings can continue in a run on the next page:
//
//	run:     bytes shared with the previous term, the rest of the term*, postings*
//	posting: document minus the run's previous one, the document's length in words, positions*
//
// A field with a star is preceded by its size. Each position is stored as the distance from the previous one.
const pageBytes = 4096

func pageKey(segment uint64, term []byte, document uint64) []byte {
	return binary.BigEndian.AppendUint64(append(append(numberKey(recordPage, segment), term...), 0), document)
}

// pages yields the pages of a segment, from the first that has a posting at or after a term and document.
func (x *index) pages(segment uint64, term []byte, document uint64) iter.Seq2[[]byte, []byte] {
	return x.store.Scan(pageKey(segment, term, document), append(numberKey(recordPage, segment), 0xff))
}

type posting struct {
	document, length uint64
	positions        []byte
}

// count returns the number of positions.
func (p *posting) count() (n uint32) {
	for _, b := range p.positions {
		n += uint32(^b >> 7) // the last byte of a varint
	}
	return n
}

// A pageWriter makes the pages of a segment from postings in the order of term and document.
type pageWriter struct {
	segment uint64
	pages   Batch
	bytes   uint64 // of pages

	page, run      []byte
	previous, term []byte // the last term in page, and that of run
	document       uint64 // the last in run
}

func (w *pageWriter) add(term []byte, p posting) {
	if len(w.run) == 0 || !bytes.Equal(term, w.term) {
		w.endRun()
		w.term, w.document = append(w.term[:0], term...), 0
	}
	w.run = appendBytes(appendNumbers(w.run, p.document-w.document, p.length), p.positions)
	w.document = p.document
	if len(w.page)+len(w.run) >= pageBytes {
		w.endPage()
	}
}

func (w *pageWriter) endRun() {
	if len(w.run) == 0 {
		return
	}
	shared := 0
	for shared < min(len(w.term), len(w.previous)) && w.term[shared] == w.previous[shared] {
		shared++
	}
	w.page = appendBytes(appendBytes(appendNumbers(w.page, uint64(shared)), w.term[shared:]), w.run)
	w.previous, w.run = append(w.previous[:0], w.term...), w.run[:0]
}

func (w *pageWriter) endPage() {
	if w.endRun(); len(w.page) == 0 {
		return
	}
	w.pages = append(w.pages, Write{pageKey(w.segment, w.term, w.document), bytes.Clone(w.page)})
	w.bytes += uint64(len(w.page))
	w.page, w.previous = w.page[:0], w.previous[:0]
}

// A pageReader steps through the runs of a page and the postings of each.
type pageReader struct {
	page, run decoder
	term      []byte
	posting
}

func (r *pageReader) nextRun() bool {
	if !r.page.more() {
		return false
	}
	shared := r.page.number()
	if shared > uint64(len(r.term)) {
		r.page.index.damaged()
		return false
	}
	r.term = append(r.term[:shared], r.page.bytes()...)
	r.run, r.document = r.page.index.decoder(r.page.bytes()), 0
	return true
}

func (r *pageReader) nextPosting() bool {
	if !r.run.more() {
		return false
	}
	r.document += r.run.number()
	r.length, r.positions = r.run.number(), r.run.bytes()
	return true
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func appendBytes(b, field []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(field))), field...)
}

// A decoder reads what appendNumbers and appendBytes wrote, and reports damage to its index.
type decoder struct {
	index *index
	data  []byte
	at    int
}

func (x *index) decoder(data []byte) decoder { return decoder{index: x, data: data} }

func (d *decoder) more() bool { return d.at < len(d.data) && d.index.err == nil }

func (d *decoder) number() uint64 {
	n, size := binary.Uvarint(d.data[d.at:])
	if size <= 0 {
		d.index.damaged()
		return 0
	}
	d.at += size
	return n
}

func (d *decoder) bytes() []byte {
	size := d.number()
	if size > uint64(len(d.data)-d.at) {
		d.index.damaged()
		return nil
	}
	d.at += int(size)
	return d.data[d.at-int(size) : d.at]
}
