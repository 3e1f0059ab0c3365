package text

import (
	"bytes"
	"slices"

	"missingos/srv/dc"
)

const (
	mergeWidth     = 8            // segments merged at once, and the ratio of sizes between levels
	mergeStepBytes = 256 * dc.KiB // of postings read in one step
	deleteStep     = 1024         // pages deleted in one step
)

// A merge copies the live postings of adjacent segments to a new one. Queries use the inputs until it is complete.
type merge struct {
	output   uint64
	bytes    uint64 // written so far
	words    uint64 // live in the inputs at the start
	document uint64 // with term, where the next step begins
	term     []byte
}

// Compact returns one step of merging segments or deleting unused pages, or nil if there is nothing to do. Updates
// may come between steps.
func Compact(s Store) (Batch, error) { return open(s).compact(mergeStepBytes) }

func (x *index) compact(stepBytes int) (Batch, error) {
	var b Batch
	if len(x.garbage) == 0 {
		if x.startMerge(); len(x.merges) == 0 {
			return nil, x.err
		}
		b = x.mergeStep(stepBytes)
	}
	b = append(b, x.deleteGarbage()...)
	if x.err != nil {
		return nil, x.err
	}
	return append(b, x.write()), nil
}

func (x *index) deleteGarbage() (b Batch) {
	for ; len(x.garbage) > 0; x.garbage = x.garbage[1:] {
		for key := range x.pages(x.garbage[0], nil, 0) {
			if len(b) == deleteStep {
				return b
			}
			b = append(b, Write{Key: bytes.Clone(key)})
		}
	}
	return b
}

func (x *index) startMerge() {
	inputs := x.mergeInputs()
	if len(inputs) == 0 {
		return
	}
	m := merge{output: x.newSegmentID()}
	for i := range inputs {
		inputs[i].mergeInto = m.output
		m.words += inputs[i].liveWords
	}
	x.merges = append(x.merges, m)
}

// mergeInputs chooses mergeWidth adjacent segments of one level, or else one segment that is mostly removed text.
// A segment's level is at least that of every newer one, or small segments between large ones would never be merged.
func (x *index) mergeInputs() []segment {
	levelBytes, count := uint64(pageBytes), 0
	var inputs []segment
	for i, s := range slices.Backward(x.segments) {
		for s.bytes > levelBytes {
			levelBytes, count = levelBytes*mergeWidth, 0
		}
		if count++; s.mergeInto != 0 {
			count = 0
		}
		if count >= mergeWidth {
			inputs = x.segments[i : i+mergeWidth] // the oldest of the level, so that the output follows larger ones
		} else if inputs != nil {
			break
		}
	}
	for i, s := range x.segments {
		// The small segments of a row that changes often can wait for a full merge, unless the index is empty.
		if inputs == nil && s.mergeInto == 0 && 2*s.liveWords < s.words && (s.bytes > pageBytes || x.documents == 0) {
			inputs = x.segments[i : i+1]
		}
	}
	return inputs
}

// mergeStep advances the newest merge, so that small segments do not pile up during a long one.
func (x *index) mergeStep(budgetBytes int) Batch {
	m := &x.merges[len(x.merges)-1]
	var inputs []*mergeInput
	for _, s := range x.segments {
		if s.mergeInto != m.output || s.liveWords == 0 {
			continue
		}
		if in := (&mergeInput{segment: s}); in.seek(x, m.term, m.document) {
			inputs = append(inputs, in)
		}
	}
	w := pageWriter{segment: m.output}
	for len(inputs) > 0 {
		// Of equal terms MinFunc returns the first, which has the lowest documents.
		in := slices.MinFunc(inputs, func(a, b *mergeInput) int { return bytes.Compare(a.term, b.term) })
		if budgetBytes <= 0 {
			m.term, m.document = in.term, in.document
			break
		}
		budgetBytes -= len(in.term) + len(in.run.data)
		for more := true; more; more = in.nextPosting() {
			if x.isLive(&in.segment, in.document) {
				w.add(in.term, in.posting)
			}
		}
		if !(in.nextRun() && in.nextPosting()) && !in.seek(x, in.term, in.document+1) {
			inputs = slices.DeleteFunc(inputs, func(other *mergeInput) bool { return other == in })
		}
	}
	w.endPage()
	if m.bytes += w.bytes; len(inputs) == 0 {
		x.finishMerge(*m)
		x.merges = x.merges[:len(x.merges)-1]
	}
	return w.pages
}

// finishMerge replaces the inputs by the output. Documents removed since the start count as removed text of the output.
func (x *index) finishMerge(m merge) {
	isInput := func(s segment) bool { return s.mergeInto == m.output }
	output, at := segment{id: m.output, bytes: m.bytes, words: m.words}, 0
	for i, s := range slices.Backward(x.segments) {
		if isInput(s) {
			output.first, at = s.first, i
			output.liveWords += s.liveWords
			x.garbage = append(x.garbage, s.id)
		}
	}
	if x.segments = slices.DeleteFunc(x.segments, isInput); output.bytes > 0 {
		x.segments = slices.Insert(x.segments, at, output)
	}
}

// A mergeInput is a segment and the next posting to copy from it.
type mergeInput struct {
	segment segment
	pageReader
}

// seek moves to the first posting at or after a term and document, and reports whether there is one.
func (in *mergeInput) seek(x *index, term []byte, document uint64) bool {
	for _, page := range x.pages(in.segment.id, term, document) {
		in.pageReader = pageReader{page: x.decoder(bytes.Clone(page))}
		for in.nextRun() {
			order := bytes.Compare(in.term, term)
			for order >= 0 && in.nextPosting() {
				if order > 0 || in.document >= document {
					return true
				}
			}
		}
	}
	return false
}
