package service

import (
	"context"
	"maps"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

// Keys never change, so the next daemon continues a reader from its spans.

type savedSpan struct {
	ID          dc.NodeID
	Name        string
	Address     string
	Worker      bool `json:",omitempty"`
	Copied      bool `json:",omitempty"`
	After, UpTo int64
}

func saveSpans(spans []span) (saved []savedSpan) {
	for _, sp := range spans {
		saved = append(saved, savedSpan{sp.ID, sp.Name, sp.Address, sp.Worker, sp.copies != nil, sp.after, sp.upTo})
	}
	return saved
}

// restoreSpans adds to copies those that it finds. If they cannot be found, the node itself is asked.
func (s *Service) restoreSpans(
	ctx context.Context, saved []savedSpan, copies map[string]*store.Snapshot,
) (spans []span) {
	for _, sp := range saved {
		m, ok := s.env.Directory.Member(sp.ID)
		if !ok {
			m = tree.Member{ID: sp.ID, Address: sp.Address, Worker: sp.Worker}
		}
		m.Name = sp.Name
		from := source{Member: m}
		if sp.Copied {
			if _, tried := copies[sp.Name]; !tried {
				copies[sp.Name] = s.copiesOf(ctx, sp.Name)
			}
			from.copies = copies[sp.Name]
		}
		spans = append(spans, span{from, sp.After, sp.UpTo})
	}
	return spans
}

// A SavedSearch is what is left of a [Search].
type SavedSearch struct {
	Query          logs.Query
	Began          time.Time
	Tail, Narrowed bool `json:",omitempty"`
	Spans          []savedSpan
}

// Save may be called when [Search.Print] has returned.
func (q *Search) Save() SavedSearch {
	spans := slices.Clone(q.spans)
	last := map[string]int{}
	for i, sp := range spans { // a name that a former node has had too has two spans
		last[sp.Name], spans[i].after = i, max(sp.after, min(q.passed[sp.Name], sp.upTo))
	}
	for _, node := range slices.Sorted(maps.Keys(q.passed)) {
		i, ok := last[node]
		if !ok { // the node has no span, since it was silent when the search began
			i, spans = len(spans), append(spans, span{source: source{Member: q.s.members(node)[0]}})
		}
		if sp := &spans[i]; q.passed[node] > sp.upTo {
			sp.after, sp.upTo, sp.copies = q.passed[node], q.passed[node], nil
		}
	}
	return SavedSearch{q.query, q.began, q.tail, q.narrowed, saveSpans(spans)}
}

// Resume is [Service.Begin] for a search of an earlier daemon.
func (s *Service) Resume(ctx context.Context, saved SavedSearch) (*Search, error) {
	who, _ := dc.PrincipalOf(ctx)
	done, err := s.admitReader(who.UID)
	if err != nil {
		return nil, err
	}
	return &Search{
		s: s, query: saved.Query, began: saved.Began, tail: saved.Tail, narrowed: saved.Narrowed, done: done,
		spans: s.restoreSpans(ctx, saved.Spans, map[string]*store.Snapshot{}), passed: map[string]int64{},
	}, nil
}

// A SavedReader is a [Reader] with its view.
type SavedReader struct {
	Extents []savedExtent
	Newest  int64
	Ends    map[string]int64
	Missing map[string]bool
	Gave    bool `json:",omitempty"`
}

type savedExtent struct {
	Offset, LineBytes int64
	Spans             []savedSpan
	Notes             []byte `json:",omitempty"`
}

// Save must not overlap with other calls on the reader or its view.
func (r *Reader) Save() SavedReader {
	v := r.view
	saved := SavedReader{Newest: v.newest, Ends: v.ends, Missing: v.missing, Gave: r.gave}
	for _, e := range v.extents {
		saved.Extents = append(saved.Extents, savedExtent{e.off, e.lineBytes, saveSpans(e.spans), e.notes})
	}
	return saved
}

// ResumeReader makes the reader of an earlier daemon again, on a view of its own. Each node checks its requests.
func (s *Service) ResumeReader(ctx context.Context, node, job string, saved SavedReader) (*View, *Reader, error) {
	who, _ := dc.PrincipalOf(ctx)
	v := s.newView(who, logs.Filter{Node: node, Job: job})
	for _, e := range saved.Extents {
		v.add(&extent{e.Offset, e.LineBytes, s.restoreSpans(ctx, e.Spans, v.copies), e.Notes})
	}
	v.newest = saved.Newest
	maps.Copy(v.ends, saved.Ends)
	maps.Copy(v.missing, saved.Missing)
	r, err := v.NewReader()
	if err != nil {
		return nil, nil, err
	}
	r.gave = saved.Gave
	return v, r, nil
}

// Unfinished returns the line that has no end yet.
func (w *Writer) Unfinished() []byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rest
}

// Idle tells whether all that was written is stored. It does not block.
func (w *Writer) Idle() bool {
	if !w.mu.TryLock() {
		return false
	}
	defer w.mu.Unlock()
	return len(w.rest) == 0
}

// Continue takes over what [Writer.Unfinished] has returned in an earlier daemon. It must come before the first write.
func (w *Writer) Continue(unfinished []byte) { w.rest = unfinished }
