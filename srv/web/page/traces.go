package page

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"
	"time"

	"missingos/srv/trace"
)

// maxSpans is how many spans of a trace are shown.
const maxSpans = 2000

type opList struct {
	Ops     []trace.Op `json:"ops"`
	Total   int        `json:"total"`
	Missing missing    `json:"missing"`
}

// slow lists slow and failed operations, the newest first or, with sort=took, the slowest.
func (p *page) slow(ctx context.Context, q url.Values) (opList, error) {
	var text []byte
	for _, name := range []string{"job", "node", "user", "op", "path", "slower"} {
		if value := q.Get(name); value != "" {
			text = append(strconv.AppendQuote(append(text, name+"="...), value), ' ')
		}
	}
	f, err := trace.ParseFilter(text, "")
	if err != nil {
		return opList{}, err
	}
	f.Errors = q.Get("errors") != ""
	ops, silent, err := p.Traces.Slow(ctx, f)
	slices.Reverse(ops)
	if q.Get("sort") == "took" {
		slices.SortStableFunc(ops, func(a, b trace.Op) int { return cmp.Compare(b.Took, a.Took) })
	}
	shown, users := first(ops, pageRows), p.userNames(ctx)
	for i, op := range shown {
		shown[i].User = users.complete(op.UID, op.User)
	}
	return opList{shown, len(ops), missingOf(silent)}, err
}

type spanRow struct {
	trace.Span
	Offset time.Duration `json:"offset_ns"` // from the earliest start; a browser reads times only to the millisecond
}

type waterfall struct {
	ID      string        `json:"id"`
	Start   time.Time     `json:"start"`
	Took    time.Duration `json:"took_ns"`
	Spans   []spanRow     `json:"spans"`
	Omitted int           `json:"omitted"`
	Missing missing       `json:"missing"`
}

// trace gives the trace with an id, or that of a job's task.
func (p *page) trace(ctx context.Context, q url.Values) (waterfall, error) {
	task, err := number(q, "task")
	if err != nil {
		return waterfall{}, err
	}
	var t *trace.Trace
	if job := q.Get("job"); job != "" {
		t, err = p.Traces.TaskTrace(ctx, job, task)
	} else {
		t, err = p.Traces.Trace(ctx, q.Get("id"))
	}
	if err != nil {
		return waterfall{}, err
	}
	spans := first(t.Spans, maxSpans)
	w := waterfall{
		ID: t.ID, Spans: []spanRow{}, Omitted: t.Omitted + len(t.Spans) - len(spans), Missing: missingOf(t.Silent),
	}
	for i, s := range spans {
		if i == 0 || s.Start.Before(w.Start) {
			w.Start = s.Start
		}
	}
	for _, s := range spans {
		s.Name, s.Detail, s.Error = shorten(s.Name), shorten(s.Detail), shorten(s.Error)
		row := spanRow{s, s.Start.Sub(w.Start)}
		w.Spans = append(w.Spans, row)
		if s.Depth == 0 { // a follower may apply a write a second after it was answered
			w.Took = max(w.Took, row.Offset+s.Took)
		}
	}
	return w, nil
}
