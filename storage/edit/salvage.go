package edit

import (
	"bytes"
	"context"
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
)

// A Group is the state of a group as a damaged backup has it.
type Group struct {
	*Editor
	ID   dc.GroupID
	Gaps storage.Gaps // none if it is whole
}

// A Named is a table or a topic.
type Named struct {
	Path string
	Home dc.GroupID
}

// A Report is told what is missing. subject is a path or a name that users know, and problem completes the sentence.
type Report func(subject, problem string)

// A Pass is a [Group] during one reading. It reads the state as it was at the beginning, and writes in bounded entries.
type Pass struct {
	storage.Reader
	ID   dc.GroupID
	Gaps storage.Gaps

	editor       *Editor
	keys, values [][]byte // not written yet; a nil value deletes
	size         int
}

// StopWith makes the editing fail once ctx has ended, and the scans of a [Pass] end.
func (e *Editor) StopWith(ctx context.Context) { e.stopped = ctx.Err }

// Over calls change with a Pass of each group, in their order. Their editors have the errors.
func Over(groups []Group, change func([]*Pass)) {
	var next func(passes []*Pass)
	next = func(passes []*Pass) {
		if len(passes) == len(groups) {
			change(passes)
			return
		}
		g := groups[len(passes)]
		g.View(func(rd storage.Reader) {
			p := &Pass{Reader: rd, ID: g.ID, Gaps: g.Gaps, editor: g.Editor}
			next(append(passes, p))
			p.flush()
		})
	}
	next(nil)
}

// Pass is [Over] for one group.
func (g Group) Pass(change func(*Pass)) { Over([]Group{g}, func(all []*Pass) { change(all[0]) }) }

// States returns what the passes read. One group, or none, counts as forced.
func States(passes []*Pass, forced dc.GroupID) (all []storage.GroupState) {
	for _, p := range passes {
		all = append(all, storage.GroupState{Reader: p.Reader, Group: p.ID, Forced: p.ID == forced})
	}
	return all
}

// Scan ends early if the editing has failed.
func (p *Pass) Scan(span storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for key, value := range p.Reader.Scan(span) {
			if p.editor.failed() || !yield(key, value) {
				return
			}
		}
	}
}

func (e *Editor) failed() bool {
	if e.stopped != nil {
		e.Fail(e.stopped())
	}
	return e.err != nil
}

// Lost tells whether a key has no row, and may have had one.
func (p *Pass) Lost(key []byte) bool { return p.Gaps.Has(key) && !p.Has(key) }

// Has tells whether a key has a row.
func (p *Pass) Has(key []byte) bool {
	_, ok := p.Get(key)
	return ok
}

// Set writes a row. It keeps neither argument.
func (p *Pass) Set(key, value []byte) { p.add(key, append([]byte{}, value...)) }

// Delete removes a row.
func (p *Pass) Delete(key []byte) { p.add(key, nil) }

// DeleteAll removes the rows of a span.
func (p *Pass) DeleteAll(span storage.Span) {
	span.KeysOnly = true
	for key := range p.Scan(span) {
		p.Delete(key)
	}
}

func (p *Pass) add(key, value []byte) {
	p.keys, p.values, p.size = append(p.keys, bytes.Clone(key)), append(p.values, value), p.size+len(key)+len(value)
	if len(p.keys) == pageRows || p.size >= pageBytes {
		p.flush()
	}
}

func (p *Pass) flush() {
	if len(p.keys) == 0 {
		return
	}
	p.editor.Do(func(tx storage.Tx) {
		for i, key := range p.keys {
			if p.values[i] == nil {
				tx.Delete(key)
			} else {
				tx.Set(key, p.values[i])
			}
		}
	})
	p.keys, p.values, p.size = nil, nil, 0
}
